/**
 * The routes by which the files of a site come back. The snippets have the functions of shell.ts,
 * and $LATEST is a time after the last change.
 */
import { META_BLOCK_BYTES } from '../../lib/image_faults.js';
import { scoutfsWith } from '../../lib/patched_program.js';
import { DIR } from './shell.js';

export interface Recovery {
  name: string;
  /** Runs before the site's last changes. */
  prepare?: string;
  /** Changes that are archived after the last good state, and that the recovery must leave out. */
  attack?: string;
  /** Runs when the volume is unmounted. */
  disaster: string;
  /** Of `scoutfs recover`. */
  options?: string;
  /** A part of the plan that shows that `recover` takes this route. */
  plan: string;
  /** What the manual asks for after the recovery. */
  afterwards?: string;
  /** The routes that follow when the site has lived on, if any. The last one is a recovery. */
  then: string[];
  /** In CI, this route is only the second recovery of another one. */
  beginsNightly?: true;
}

/** A nightly run of a route, which must have the same result although it is disturbed. */
export interface Variant extends Recovery {
  of: string;
  /** Runs after the dry run. $RECOVER is the command that follows. */
  disturbance: string;
}

/** A route that shows the files in another place, or again in their own. */
export interface Copy {
  name: string;
  /** Begins with the volume mounted. */
  run: string;
  /** Where the trees are afterwards. */
  root: string;
  end?: string;
}

const RANSOMWARE = `for f in $DIR/*/contents/*; do echo encrypted | tee $f >$f.ransom; done
  rm -r $DIR/*/names; once`;

/** Zeroes the btree leaves with the marked files of the kind `in-one-leaf`. */
const CORRUPTION = `node --input-type=module -e '
  (await import("${new URL('../../lib/image_faults.js', import.meta.url).href}"))
    .zeroMetadata("/scratch/meta", "'$NEW-marker'", ${META_BLOCK_BYTES})'`;

const DISCARD = 'scoutfs recover --discard --yes $DIR';

const OFFLINE: Recovery = {
  name: 'offline',
  disaster: 'blank meta data; doctor_advises_recover',
  options: '--no-dump $SLOTS',
  plan: 'Route: from the catalogue, offline',
  then: ['metadata device lost'],
};

export const VARIANTS: readonly Variant[] = [
  {
    ...OFFLINE,
    name: 'offline, with kills',
    of: OFFLINE.name,
    disturbance: 'for step in Format Mount Rebuild Verify; do kill_in_step $step $RECOVER; done',
    then: [],
  },
  {
    ...OFFLINE,
    name: 'offline, twice before a new base',
    of: OFFLINE.name,
    disturbance: 'exits 4 $RECOVER; start; stop; blank meta data; lose_host',
    then: [],
  },
  {
    ...OFFLINE,
    name: 'offline, again in the middle of the new base',
    of: OFFLINE.name,
    disturbance: `exits 4 $RECOVER; start
      exits 137 ${scoutfsWith('begin_base')} archive run --once -p $DIR
      stop; blank meta data; lose_host
      prints '${OFFLINE.plan}' $RECOVER --dry-run`,
    then: [],
  },
];

export const RECOVERIES: readonly Recovery[] = [
  {
    name: 'dump on a new host',
    prepare: 'dump',
    disaster: 'blank meta data; lose_host; fetch_dump',
    options: '--dump $DUMP',
    plan: 'with all file data offline',
    then: ['view', "users' view", 'data device lost'],
  },
  OFFLINE,
  {
    name: 'rollback, catching up',
    prepare: 'snapshot',
    disaster: 'roll_back',
    options: '--catch-up',
    plan: 'The volume is older than its archive',
    then: ['earlier time'],
  },
  {
    name: 'repair',
    disaster: CORRUPTION,
    plan: 'The volume is corrupt',
    then: ['rollback, keeping the state'],
  },
  {
    name: 'system disk lost',
    disaster: 'lose_host',
    plan: 'The metadata is consistent',
    then: [],
  },
  {
    name: 'data device lost',
    disaster: 'blank data',
    plan: 'The data device is lost',
    then: ['offline'],
    beginsNightly: true,
  },
  {
    name: 'metadata device lost',
    prepare: 'dump',
    disaster: 'blank meta',
    plan: 'The metadata device is lost',
    then: ['repair'],
    beginsNightly: true,
  },
  {
    name: 'earlier time',
    attack: RANSOMWARE,
    disaster: 'blank meta data',
    options: '--at $LATEST $SLOTS',
    plan: 'Later changes stay on the targets',
    afterwards: DISCARD,
    then: ['dump on a new host'],
    beginsNightly: true,
  },
  {
    name: 'rollback, keeping the state',
    attack: `snapshot; ${RANSOMWARE}`,
    disaster: 'roll_back',
    options: '--keep-state',
    plan: 'The volume is older than its archive',
    afterwards: DISCARD,
    then: ['rollback, catching up'],
    beginsNightly: true,
  },
];

const DELETE_TREES = `cd $DIR; trees=$(ls); chattr -i */immutable-files/* */*/immutable
  rm -r $trees; once`;

export const COPIES: readonly Copy[] = [
  {
    name: 'restore to another file system',
    run: 'exits 1 scoutfs archive restore --policy $KIT --to /scratch/restored /',
    root: '/scratch/restored',
  },
  {
    name: 'restore in place',
    run: `${DELETE_TREES}; exits 1 scoutfs archive restore --at $LATEST $trees`,
    root: DIR,
  },
  {
    name: 'restore --released',
    run: `${DELETE_TREES}
      exits 1 scoutfs archive restore --released --at $LATEST $trees
      scoutfs archive ls --offline $NEW/contents/kept | grep kept`,
    root: DIR,
  },
  {
    name: 'view',
    run: 'mount_view',
    root: '/mnt/view/latest',
    end: 'unmount_view',
  },
  {
    name: "users' view",
    run: 'mount_view --users',
    root: '/mnt/view/latest',
    end: 'unmount_view',
  },
];

/** The drill gives no files to compare, so its steps check what it prints. */
export const DRILL = {
  name: 'drill',
  steps: {
    'a drill beside the living site, which writes to no target': `
      fetch_dump; fingerprint /backup >/scratch/targets
      exits 4 scoutfs recover --drill --dump $DUMP $KIT >/scratch/drill 2>&1 ||
        { tail /scratch/drill; false; }
      fingerprint /backup | diff /scratch/targets -`,
    'the search for its roll-forward of the dump': "grep 'Rolled forward' /scratch/drill",
    'the search for a file that would come back older': `
      grep -a "^loss.*$CHANGED/merged-increment/full" /scratch/drill`,
    'an offline drill in which only files with "copies: []" lack a copy': `
      cd $DIR; rm */no-copies/flagged
      scoutfs archive resolve --keep disk */conflicts/early $CHANGED/conflicts/late
      scoutfs archive copy .; once
      scoutfs recover --drill --no-dump $KIT >/scratch/drill; grep 'Route: .* offline' /scratch/drill`,
  },
};
