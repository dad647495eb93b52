/**
 * Each situation of `scoutfs recover` ends equal to an independent manifest, although each step is
 * killed once. The site matrix has the recoveries without kills.
 */
import t from 'tap';
import { skipWithoutGarage } from '../lib/garage.js';
import { skipUnlessNightly } from '../lib/mounted.js';
import { WITH_BUCKET, WITH_TAPE, passes, skipWithoutRecoverHost } from '../lib/recover_host.js';

const skip = skipUnlessNightly() || skipWithoutRecoverHost();

/** The disaster, the arguments of `recover` with its exit status, and the resulting devices. */
const SITUATIONS: Record<string, { disaster: string; recover: string; devices: string }> = {
  'both devices are lost': {
    disaster: 'history; lose_host',
    recover: '3 $DUMP $KIT $NEW $DIR',
    devices: '/dev/newmeta /dev/newdata',
  },
  'both devices are lost, without a dump': {
    disaster: 'history; lose_host',
    recover: '3 --no-dump $KIT $NEW $DIR',
    devices: '/dev/newmeta /dev/newdata',
  },
  'the metadata device is lost': {
    disaster: 'history; scoutfs umount $DIR; rm /scratch/meta',
    recover: '3 $KIT --meta /dev/newmeta --data /dev/data $DIR',
    devices: '/dev/newmeta /dev/data',
  },
  'the data device is lost, and the new one is smaller': {
    disaster: 'history; scoutfs umount $DIR; rm /scratch/data; truncate -s 1G /scratch/newdata',
    recover: '3 $KIT --meta /dev/meta --data /dev/newdata $DIR',
    devices: '/dev/meta /dev/newdata',
  },
  'the metadata is corrupt': {
    disaster: 'create; add_victim; archive; remember; scoutfs umount $DIR; erase_victim',
    recover: '4 $KIT $DIR',
    devices: '/dev/meta /dev/data',
  },
  'both devices were rolled back': {
    disaster: `create; cp --sparse=always /scratch/{meta,data} /scratch/cwd
      late_files; archive; remember; scoutfs umount $DIR; cp --sparse=always meta data /scratch`,
    recover: '3 --catch-up $KIT $DIR',
    devices: '/dev/meta /dev/data',
  },
};

for (const [title, { disaster, recover, devices }] of Object.entries(SITUATIONS)) {
  t.test(title, { skip: skip || skipWithoutGarage() }, async (t) => {
    passes(t, `${WITH_BUCKET}
      ${disaster}
      recover_with_kills ${recover}
      same_files
      scoutfs sync-log status ${devices} | grep 'is on'
      works ${devices}`);
  });
}

t.test('a device that is smaller than its volume is not taken for lost', { skip }, async (t) => {
  passes(t, String.raw`
    history; scoutfs umount $DIR
    # Arguments: the device that shows an earlier size, and the command. A block device would get
    # the advice to rescan in place of that for an image file.
    refuses_short() {
      local name=$1; shift
      mv /scratch/$name /scratch/whole; cp --sparse=always /scratch/whole /scratch/$name
      truncate -s 32G /scratch/$name
      fingerprint /scratch/{,new}{meta,data} >before
      exits 1 scoutfs "$@"; says 'image file is complete'; omits '--offline.*image file'
      fingerprint /scratch/{,new}{meta,data} | diff before -
      mv /scratch/whole /scratch/$name
    }

    refuses_short meta recover --force $KIT $OLD $DIR
    refuses_short data recover --force $KIT $OLD $DIR
    refuses_short meta recover --force $KIT --meta /dev/meta --data /dev/newdata $DIR
    refuses_short data recover --force $KIT --meta /dev/newmeta --data /dev/data $DIR
    omits --offline
    refuses_short data load-metadata /scratch/latest.dump /scratch/newmeta /scratch/data

    recover 3 $KIT --meta /dev/newmeta --data /dev/data $DIR
    same_files`);
});

t.test('tape, after a clean stop of the owner', { skip }, async (t) => {
  passes(t, String.raw`${WITH_TAPE}
    create; late_files; archive; remember
    leases() { $TAPE list n/owner | grep '[.]172800000[.]'; }
    start_remote_agent leases
    lose_host; wait $agent || :
    while pgrep -f /scratch/tape/ >/dev/null; do sleep 0.2; done
    rm -r /etc/scoutfs/tape /var/lib/tape-index

    recover 1 $KIT $NEW $DIR; says 'scoutfs archive kit --install'
    scoutfs archive kit --install $KIT; $TAPE scan
    recover 0 --drill $KIT
    recover 3 $KIT $NEW $DIR
    same_files
    works /dev/newmeta /dev/newdata`);
});
