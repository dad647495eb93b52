/**
 * The stored sites without an archive.
 */
import type { Site } from './site.js';

const FORMAT_1: Site = {
  name: 'format-1',
  since: '4731f81',
  write: `format -V 1 /dev/meta /dev/data; mount_volume /dev/meta /dev/data
    early_files; manifest >/scratch/manifest; scoutfs umount $DIR`,
  tests: [
    {
      title: 'the volume',
      inCi: ['4731f81'],
      script: `mount_volume /dev/meta /dev/data; manifest | diff /scratch/manifest -
        equal $(cat /run/scoutfs/f.*/format_version | uniq) 1
        put $DIR/more 9; is_consistent /dev/meta /dev/data`,
    },
  ],
};

const FORMAT_2: Site = {
  name: 'format-2',
  since: '4731f81',
  write: String.raw`format /dev/meta /dev/data
    if since 0.2.0; then
      scoutfs keygen /root/cluster.key; scoutfs keygen --list --json /root/cluster.key >/scratch/ids
    fi
    mount_volume /dev/meta /dev/data; early_files; sync $DIR
    if since c3a9274; then
      scoutfs watch -p $DIR | tail -n 1 | grep -Po '"cursor":"\K[^"]+' >/scratch/cursor
    fi
    late_files; manifest >/scratch/manifest; scoutfs umount $DIR
    ! since c3a9274 || scoutfs dump-metadata -q /dev/meta /scratch/latest.dump`,
  tests: [
    {
      title: 'the volume, with its watch cursor and cluster key',
      script: String.raw`
        if since 0.2.0; then
          scoutfs keygen --list --json /root/cluster.key | grep -oE '[0-9a-f]{8,}' >ids
          grep -oE '[0-9a-f]{8,}' /scratch/ids | diff - ids; key=,cluster_key=/root/cluster.key
        fi
        mount_volume /dev/meta /dev/data $key; manifest | diff /scratch/manifest -
        if since c3a9274; then
          scoutfs watch -p $DIR --since $(</scratch/cursor) | grep -Po '"paths":\["\K[^"]+' >changed
          equal "$(sort changed | xargs)" 'private/new project/rewritten'
        fi
        put $DIR/more 9; is_consistent /dev/meta /dev/data`,
    },
    {
      title: 'the dump',
      since: 'c3a9274',
      script: `scoutfs load-metadata /scratch/latest.dump /dev/newmeta /dev/data
        mount_volume /dev/newmeta /dev/data; manifest | diff /scratch/manifest -`,
    },
  ],
};

const SYNC_LOG: Site = {
  name: 'sync-log',
  since: '0.4.0',
  // The status proves that the daemon has not committed the last changes before the kill.
  write: `format --sync-log /dev/meta /dev/data; mount_volume /dev/meta /dev/data
    early_files; sync $DIR
    (
      cd $DIR; put private/new 30; mv project/renamed private/moved
      setfattr -n user.note -v logged private/new; sync private/new
      echo more >>project/rewritten; sync project/rewritten
    )
    manifest >/scratch/manifest
    kill -9 $(daemons)
    until umount -i $DIR; do sleep 0.1; done
    exits 0 scoutfs sync-log status /dev/meta /dev/data; says 'since the last commit: [1-9]'`,
  tests: [
    {
      title: 'the log is replayed',
      inCi: ['0.4.0', '0.7.0'],
      script: `exits 0 scoutfs sync-log status /dev/meta /dev/data
        says 'since the last commit: [1-9]'
        scoutfs fenced --confirm-off /dev/meta --yes
        mount_volume /dev/meta /dev/data; manifest | diff /scratch/manifest -
        is_consistent /dev/meta /dev/data`,
    },
  ],
};

export const VOLUME_SITES: readonly Site[] = [FORMAT_1, FORMAT_2, SYNC_LOG];
