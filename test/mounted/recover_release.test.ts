/**
 * Release 0.4.0 writes an archive, and leaves its recovery half done. Today's `scoutfs recover`
 * finishes it, and the files then equal a manifest from before the disaster.
 */
import t from 'tap';
import { skipUnlessNightly } from '../lib/mounted.js';
import { passes, skipWithoutRecoverHost } from '../lib/recover_host.js';
import { buildRelease, skipWithoutCommit } from '../release/build.js';

const RELEASE_0_4_0 = '9e52927';

const skip = skipUnlessNightly() || skipWithoutRecoverHost() || skipWithoutCommit(RELEASE_0_4_0);

const helpers = (oldProgram: string): string => String.raw`
mkdir /old; printf '#!/bin/sh\nexec node "%s" "$@"\n' '${oldProgram}' >/old/scoutfs
chmod +x /old/scoutfs; PATH=/old:$PATH
upgrade() { scoutfs umount $DIR; rm /old/scoutfs; hash -r; }

# Arguments: the two devices.
mount_volume() { scoutfs mount -o metadev_path=$1,quorum_slot_nr=0 $2 $DIR; }
load_offline() {
  scoutfs load-metadata --offline /scratch/latest.dump /dev/newmeta /dev/newdata
  mount_volume /dev/newmeta /dev/newdata
}

# The later changes have so many files that a kill arrives before the last one.
long_history() {
  create; dump; late_files
  mkdir $DIR/many; touch $DIR/many/{1..1000}
  archive; remember
}
kill_midway() {
  scoutfs "$@" &
  until [ -e $DIR/many/1 ]; do kill -0 $!; done
  kill -9 $!; exits 137 wait $!
  [ $(ls $DIR/many | wc -l) -lt 1000 ]
}
`;

interface Case {
  /** What the release does. It leaves the volume mounted. */
  before: string;
  /** The options of `recover`. */
  options: string;
  /** The data device; the metadata device is always the new one. */
  data?: string;
}

const CASES: Record<string, Case> = {
  'adopt without a roll-forward': {
    before: `history; lose_host; load_offline
      scoutfs archive adopt -p $DIR $KIT
      [ ! -e $DIR/private/new ]`,
    options: '--catch-up',
  },
  'adopt without a roll-forward, on the surviving data device': {
    before: `history; lose_host
      scoutfs load-metadata /scratch/latest.dump /dev/newmeta /dev/data
      mount_volume /dev/newmeta /dev/data
      scoutfs archive adopt -p $DIR $KIT
      [ ! -e $DIR/private/new ]`,
    options: '--catch-up',
    data: '/dev/data',
  },
  'a killed roll-forward': {
    before: `long_history; lose_host; load_offline
      kill_midway archive adopt --roll-forward -p $DIR $KIT`,
    options: '--catch-up',
  },
  'a killed rebuild': {
    before: `long_history; lose_host
      scoutfs mkfs -Q 0,127.0.0.1,12345 /dev/newmeta /dev/newdata
      mount_volume /dev/newmeta /dev/newdata
      kill_midway archive rebuild -p $DIR $KIT`,
    options: '',
  },
};

for (const [title, { before, options, data = '/dev/newdata' }] of Object.entries(CASES)) {
  t.test(title, { skip }, async (t) => {
    passes(t, `${helpers(await buildRelease(RELEASE_0_4_0))}
      ${before}
      upgrade

      recover 3 ${options} $KIT --meta /dev/newmeta --data ${data} $DIR
      same_files
      works /dev/newmeta ${data}`);
  });
}
