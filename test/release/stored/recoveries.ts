/**
 * The stored sites whose recovery release 0.4.0 has left half done. Later releases record the
 * progress of a recovery in another way.
 */
import type { Site } from './site.js';

const HELPERS = String.raw`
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

interface Recovery {
  name: string;
  /** What the release does. It leaves the volume mounted. */
  before: string;
  /** The options of `recover`. */
  options: string;
  /** The data device; the metadata device is always the new one. */
  data?: string;
}

const RECOVERIES: readonly Recovery[] = [
  {
    name: 'adopt-without-roll-forward',
    before: `history; lose_host; blank meta data; load_offline
      scoutfs archive adopt -p $DIR $KIT
      [ ! -e $DIR/private/new ]`,
    options: '--catch-up',
  },
  {
    name: 'adopt-on-surviving-data-device',
    before: `history; lose_host; blank meta
      scoutfs load-metadata /scratch/latest.dump /dev/newmeta /dev/data
      mount_volume /dev/newmeta /dev/data
      scoutfs archive adopt -p $DIR $KIT
      [ ! -e $DIR/private/new ]`,
    options: '--catch-up',
    data: '/dev/data',
  },
  {
    name: 'killed-roll-forward',
    before: `long_history; lose_host; blank meta data; load_offline
      kill_midway archive adopt --roll-forward -p $DIR $KIT`,
    options: '--catch-up',
  },
  {
    name: 'killed-rebuild',
    before: `long_history; lose_host; blank meta data; new_volume
      kill_midway archive rebuild -p $DIR $KIT`,
    options: '',
  },
];

export const RECOVERY_SITES: readonly Site[] =
  RECOVERIES.map(({ name, before, options, data = '/dev/newdata' }) => ({
    name,
    since: '0.4.0',
    until: '0.4.0',
    write: `${HELPERS}${before}
      scoutfs umount $DIR`,
    tests: [
      {
        title: 'recover finishes it',
        inCi: [],
        script: `recover 3 ${options} $KIT --meta /dev/newmeta --data ${data} $DIR
          same_files
          works /dev/newmeta ${data}`,
      },
    ],
  }));
