/**
 * The stored sites with an archive. Where a test needs history, `keep` is so long that nothing
 * expires as the fixture ages.
 */
import { MEMBER } from '../../lib/cluster_member.js';
import { moduleAt } from '../../lib/recover_host.js';
import { repoDir } from '../../lib/shared.js';
import type { Site } from './site.js';

const COMMON = 'after: 0s\\nkeep: 36500d\\n';

/** Arguments of `init`: the policy's targets, and its other lines. */
const INIT = String.raw`
init() {
  printf "targets: {$1}\n${COMMON}$2" >/root/policy.yaml
  format /dev/meta /dev/data; mount_volume /dev/meta /dev/data
  # Only some releases have, and need, this option.
  scoutfs archive init $(scoutfs archive init --help | grep -om1 -- --no-encrypt || :) \
    -p $DIR /root/policy.yaml
}
run_once() { scoutfs archive run --once -p $DIR; }
`;

const NEAR = 'near: {folder: /backup/near}';

/** Records the manifest while all files are online, and then releases some. */
const ARCHIVED_TREE = `early_files; archive; late_files; archive
  scoutfs archive stage $DIR; manifest >/scratch/manifest
  scoutfs archive release $DIR/project/{released,kept} $DIR/sparse; run_once`;

const IS_RELEASED = 'equal $(scoutfs stat -s online_blocks $DIR/project/released) 0';
const SAME_FILES = 'scoutfs archive stage $DIR; manifest | diff /scratch/manifest -';

/** Needs no volume, and is therefore cheap. */
const restores = (policy: string, status = 0): string => `
  exits ${status} scoutfs archive restore --policy ${policy} --to /tmp/tree /
  DIR=/tmp/tree manifest | diff /scratch/manifest -`;

const QUOTA_RULE = '50 7435631,L,- 2200,U,S 0,L,- I 1000 C';
const HAS_QUOTA_RULE = `equal "$(scoutfs quota-list -p $DIR | xargs)" '${QUOTA_RULE}'`;
const IS_PINNED = 'exits 1 scoutfs archive release $DIR/private/key; says pinned';

const ARCHIVE: Site = {
  name: 'archive',
  since: '0.2.0',
  write: `${INIT}
    targets='${NEAR}'
    if since 0.3.0; then
      age-keygen -o /root/archive.age; age-keygen -o /root/offline.age
      keys="$(age-keygen -y /root/archive.age), $(age-keygen -y /root/offline.age)"
      far="far: {folder: /backup/far, compress: gzip, encrypt: [$keys], "
      far+='identity: /root/archive.age}'
      echo "targets: {$far}" >/root/far.yaml; targets+=", $far"
    fi
    echo 'targets: {${NEAR}}' >/root/near.yaml
    init "$targets"
    ! since 0.4.0 || dump
    scoutfs quota-add -p $DIR -r '${QUOTA_RULE}'
    ${ARCHIVED_TREE}
    if since 0.4.0; then
      scoutfs archive pin $DIR/private/key; run_once
      scoutfs archive kit -p $DIR --identity /root/offline.age $KIT
    fi
    scoutfs umount $DIR`,
  tests: [
    {
      title: 'a restore from the plain target',
      script: restores('/root/near.yaml'),
    },
    {
      title: 'a restore from the encrypted target',
      since: '0.3.0',
      inCi: ['0.3.0'],
      script: restores('/root/far.yaml'),
    },
    {
      title: 'a restore from the encrypted target, with only the kit',
      since: '0.4.0',
      // The status reports that the plain target is missing.
      script: `rm -r /backup/near /root/*.age; ${restores('$KIT', 1)}`,
    },
    {
      title: 'the volume continues its archive',
      inCi: ['0.2.0'],
      script: `mount_volume /dev/meta /dev/data; ${IS_RELEASED}
        ${SAME_FILES}
        ${HAS_QUOTA_RULE}
        if since 0.4.0; then ${IS_PINNED}; fi
        scoutfs archive verify -p $DIR
        put $DIR/more 9; archive; scoutfs archive release $DIR/more
        is_consistent /dev/meta /dev/data`,
    },
    {
      title: 'a rebuild from the plain target',
      inCi: ['0.7.0'],
      script: `rm -rf /backup/far
        new_volume; scoutfs archive rebuild -p $DIR /root/near.yaml
        ${SAME_FILES}
        if since 0.4.0; then ${IS_PINNED}; fi
        if since 0.7.0; then ${HAS_QUOTA_RULE}; fi`,
    },
    {
      title: 'a recovery with only the kit, from the uploaded dump',
      since: '0.4.0',
      inCi: [],
      script: `rm /root/*.age /root/*.yaml /scratch/latest.dump; blank meta data
        scoutfs archive dumps --policy $KIT --verify
        scoutfs archive dumps --policy $KIT --fetch latest --to /scratch/latest.dump
        recover 3 $KIT $DUMP $NEW $DIR
        ${SAME_FILES}`,
    },
  ],
};

const CARTRIDGE_FILES = moduleAt('../archiver/tape/cartridge_files.js');
const LIBRARY = '/scratch/tape/library';

/**
 * Creates a fake library with blank cartridges, and its program $TAPE.
 * @param js uses `rig`
 */
const newLibrary = (checkout: string, js = ''): string => `
  TAPE=/scratch/tape/scoutfs-tape
  (cd ${checkout}; node --input-type=module -e '
    const { TapeRig } = await import("./dist/test/archiver/tape/rig.js");
    const rig = new TapeRig("/scratch/tape"); ${js}')
  sed -i 's/^SCOUTFS_TAPE_CONFIG=[^ ]*//' $TAPE`;

const LOADED_LIBRARY = newLibrary(JSON.stringify(repoDir), `
  await ${moduleAt('../archiver/tape/bundle.js')}.bundleProgram(rig);
  ${CARTRIDGE_FILES}.loadCartridges("/scratch/cartridges", "${LIBRARY}")`);

const TAPE: Site = {
  name: 'tape',
  since: '0.3.0',
  // The release brings its own fake library, because the interface of the drives has changed.
  write: `${INIT}${newLibrary('"$CHECKOUT"')}
    mkdir -p /etc/scoutfs/tape /scratch/cartridges
    sed 's|^index.*|index: /var/lib/scoutfs/tape/tape|' /scratch/tape/tape.yaml \\
      >/etc/scoutfs/tape/tape.yaml
    ! since 0.4.0 || echo 'linger: 1s' >>/etc/scoutfs/tape/tape.yaml
    $TAPE label A00001
    init "tape: {command: $TAPE, sequential: true}"
    early_files; manifest >/scratch/manifest; archive
    scoutfs archive release $DIR/project/{released,kept} $DIR/sparse
    scoutfs umount $DIR
    while grep -qsa 'fake_mai[n]' /proc/[0-9]*/cmdline; do sleep 0.2; done
    node --input-type=module -e '
      ${CARTRIDGE_FILES}.saveCartridge("${LIBRARY}", "A00001", "/scratch/cartridges")'
    rm -r /scratch/tape`,
  tests: [
    {
      title: 'a restore with the stored index',
      script: `${LOADED_LIBRARY}
        ${restores('/root/policy.yaml')}`,
    },
    {
      title: 'the volume stages with the stored index',
      inCi: [],
      script: `${LOADED_LIBRARY}
        mount_volume /dev/meta /dev/data; ${IS_RELEASED}
        ${SAME_FILES}`,
    },
    {
      title: 'a rebuild from the cartridge alone',
      inCi: [],
      script: `${LOADED_LIBRARY}
        rm -r /var/lib/scoutfs/tape; $TAPE scan
        new_volume; scoutfs archive rebuild -p $DIR /root/policy.yaml
        ${SAME_FILES}`,
    },
  ],
};

const INDEX: Site = {
  name: 'index',
  since: '0.3.0',
  // With its usual limits, a release indexes only a large catalogue.
  write: `${INIT}
    init '${NEAR}'; mkdir $DIR/dir; echo indexed >$DIR/dir/file
    echo "import { INDEX_LIMITS } from '$(find "$CHECKOUT/dist/host" -name indexer.js)';
      Object.assign(INDEX_LIMITS, { catalogueParts: 0, pendingParts: 1, ageMs: 0 });" >eager.mjs
    node --import ./eager.mjs "$CHECKOUT/dist/host/cli/scoutfs.js" archive run --once -p $DIR
    scoutfs umount $DIR`,
  tests: [
    {
      title: 'a file is restored',
      inCi: ['0.3.0', '0.7.0'],
      // The parts are zeroed, so only the index can supply the file.
      script: `find /backup/near -name '*.gz' -print -exec shred -xzn 0 {} + | grep .
        scoutfs archive restore --policy /root/policy.yaml --to file /dir/file
        equal "$(<file)" indexed`,
    },
  ],
};

/** Prints the open tips of the JSON in `out`. */
const TIPS = `tips() {
  node -p 'JSON.stringify(JSON.parse(fs.readFileSync("out", "utf8").match(/^{.*/m)).open_tips)'
}`;

const FORK: Site = {
  name: 'fork',
  since: '0.5.0',
  write: `${INIT}${TIPS}
    add() { echo $1 >$DIR/$1; run_once; }
    init '${NEAR}'
    add common; fork_time=$(now)
    add abandoned; now >/scratch/tip-time

    scoutfs umount $DIR; blank meta data
    format /dev/meta /dev/data; mount_volume /dev/meta /dev/data
    scoutfs archive rebuild -p $DIR --at $fork_time /root/policy.yaml
    add forked
    scoutfs archive status --json -p $DIR >out || :
    tips >/scratch/tips; equal $(node -p "$(</scratch/tips).length") 1
    scoutfs umount $DIR`,
  tests: [
    {
      title: 'both timelines are kept',
      inCi: ['0.5.0'],
      script: `${TIPS}
        has_stored_tip() {
          node -e 'const [now, stored] = process.argv.slice(1).map((text) => JSON.parse(text));
            assert.equal(now.length, 1);
            assert.partialDeepStrictEqual(now, stored)' "$(tips)" "$(</scratch/tips)"
        }
        mount_volume /dev/meta /dev/data
        echo upgraded >$DIR/upgraded; scoutfs archive run --once -p $DIR
        scoutfs archive status --json -p $DIR >out || :
        has_stored_tip

        scoutfs umount $DIR; new_volume
        exits 1 scoutfs archive rebuild --json -p $DIR /root/policy.yaml; has_stored_tip
        equal "$(ls $DIR | xargs)" 'common forked upgraded'

        scoutfs archive restore --at $(</scratch/tip-time) $DIR/abandoned
        scoutfs archive stage $DIR
        equal "$(cat $DIR/* | xargs)" 'abandoned common forked upgraded'`,
    },
  ],
};

const PURGE: Site = {
  name: 'purge',
  since: '0.6.0',
  write: `${INIT}
    init '${NEAR}, far: {folder: /backup/far}'
    echo secret-text >$DIR/purged; echo kept >$DIR/deleted; run_once; now >/scratch/before
    rm $DIR/purged $DIR/deleted; run_once

    mv /backup/far /backup/away
    exits 1 scoutfs archive purge --confirm $DIR/purged
    mv /backup/away /backup/far
    scoutfs umount $DIR`,
  tests: [
    {
      title: 'the mark hides the data that a target has kept',
      inCi: ['0.6.0'],
      script: `grep -r secret-text /backup/far
        new_volume; scoutfs archive rebuild -p $DIR --at $(</scratch/before) /root/policy.yaml || :
        equal "$(ls $DIR)" deleted`,
    },
  ],
};

const REVISION: Site = {
  name: 'revision',
  since: '0.6.0',
  write: `${INIT}
    init '${NEAR}'
    for after in 1m 2m; do
      scoutfs archive policy -p $DIR | sed "s/after: 0s/after: $after/" >/root/$after.yaml
    done
    scoutfs umount $DIR`,
  tests: [
    {
      title: 'a printed policy still prevents a lost update',
      inCi: ['0.6.0'],
      script: `mount_volume /dev/meta /dev/data
        scoutfs archive policy -p $DIR /root/1m.yaml
        exits 1 scoutfs archive policy -p $DIR /root/2m.yaml; says 'is outdated'
        exits 0 scoutfs archive policy -p $DIR; says 'after: 1m'`,
    },
  ],
};

/** The fixture join-1 is the join file of release 0.5.0. */
const JOIN: Site = {
  name: 'join',
  since: '0.6.0',
  write: `umask 077; DEVICES=$OLD
    setup() { scoutfs setup "$@" $DIR >out 2>&1 || echo "status $?" >>out; cat out; }
    ${MEMBER}
    touch /root/off /run/no-dumps; setup; says 'is ready'
    scoutfs statfs -s fsid -p $DIR >/scratch/fsid
    agent=$(jobs -p); stop_agent; scoutfs umount $DIR`,
  tests: [
    {
      title: 'the file has the keys, options and kit of its member',
      script: String.raw`
        node --input-type=module -e '
          const { decodeJoinFile } = ${moduleAt('../../host/admin/setup/join_file.js')};
          const read = (path) => fs.readFileSync(path, "utf8");
          const file = decodeJoinFile(read(process.argv[1]), "join");

          for (const key of ["fsid", "clusterKey", "fenceTable", "kit"]) {
            fs.writeFileSync(key, file[key], { mode: 0o600 });
          }
          console.log([...file.options, ...file.newerOptions ?? []].join("\n"))
        ' $CONFIG/cluster.join >options

        equal $((0x$(<fsid))) $((0x$(</scratch/fsid)))
        cmp clusterKey $(grep -oP 'cluster_key=\K[^, ]+' /etc/fstab)
        cmp fenceTable /etc/scoutfs/fence-agents.conf
        for option in capacity=1P data_wait=hard; do grep -x $option options; done
        scoutfs archive kit --check kit`,
    },
  ],
};

export const ARCHIVE_SITES: readonly Site[] = [ARCHIVE, TAPE, INDEX, FORK, PURGE, REVISION, JOIN];
