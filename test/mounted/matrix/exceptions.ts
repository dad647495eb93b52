/**
 * What does not come back as it was. Each row quotes the manual, and for a recovery also its plan.
 * Keep a row as narrow as its sentence: it must not excuse a fault.
 */
import type { Exception } from './judge.js';
import { NONE } from './judge.js';

const DUMP = 'dump on a new host';
const DATA_LOST = 'data device lost';
const METADATA_LOST = 'metadata device lost';
const CATCH_UP = 'rollback, catching up';
const REPAIR = 'repair';
const EARLIER_TIME = 'earlier time';
const REBUILDS = ['offline', EARLIER_TIME];
const ELSEWHERE = 'restore to another file system';
const IN_PLACE = ['restore in place', 'restore --released'];
const RESTORES = [ELSEWHERE, ...IN_PLACE];
const USERS_VIEW = "users' view";
const VIEWS = ['view', USERS_VIEW];

/** These take the changed and the new files from the archive. */
const ROLL_FORWARDS = [DUMP, METADATA_LOST, CATCH_UP];
/** After these, the last changes are gone unless they had a copy. */
const LOSSY = [...REBUILDS, ...ROLL_FORWARDS, DATA_LOST];

/** In the changed tree, only the earlier contents of these files have a copy. */
const OUTDATED = /\/uncopied$|^merged-increment\/full$|^newer-journal\/app\.db$/;
const OUTDATED_JOURNAL = /^older-journal\/app\.db-wal$/;
const NEVER_COPIED = /^no-copies\/|\/log\.gz$/;
/** The changed tree has files that no change touches. */
const UNTOUCHED_EXCLUDED = /^(?!.*\/kept$)/;
const RELEASABLE = /^(?!release-never\/|.*\/never-released$)/;

const DATA = /^(contents|holes|size|mtime)$/;
const EXISTENCE = /^existence$/;
const SCOUTFS_ONLY = /^(xattr scoutfs\.hide\..*|project|immutable|crtime)$/;
const LOSS = /^loss/;

const either = (...patterns: RegExp[]): RegExp =>
  new RegExp(patterns.map(({ source }) => source).join('|'));

const OFFLINE = {
  files: RELEASABLE,
  unless: /^pins: /,
  aspects: /^residency$/,
  becomes: 'offline',
  manual: ['recover.md', 'Files whose data is only on the targets are staged when they are read.'],
  plan: 'Files that come from the archive are offline until they are read, unless they are pinned',
} as const;

const NEW_HANDLE = {
  aspects: /^handle$/,
  becomes: 'ESTALE',
  manual: ['sharing.md', 'A file that is restored from the archive gets a new handle, unless a '
    + 'recovery keeps its inode number.'],
  plan: 'The NFS file handles of files that are created again become stale.',
} as const;

const RESIDUE = {
  ...NEW_HANDLE,
  routes: ['offline'],
  manual: ['reference/offline-rebuild.md', 'and get new numbers.'],
  plan: 'The NFS file handles of a few files become stale',
} as const;

const NEW_MTIME = {
  aspects: /^mtime$/,
  becomes: /^\d+$/,
  manual: ['limits.md', 'A directory gets a new mtime if a file that a repair has removed is '
    + 'restored in it'],
  plan: 'The directories of restored files get a new mtime.',
} as const;

const NO_COPY = {
  manual: ['recover.md', 'A file whose data had no copy is absent after the recovery, or has its '
    + 'last archived version.'],
  plan: 'A file whose latest contents have no copy gets its last archived version, or is absent.',
} as const;

const SEPARATE_FILES = {
  files: /^replaced-by-hard-links\/[ab]\/uncopied$/,
  trees: ['changed'],
  aspects: /^(links|crtime)$/,
  becomes: 'earlier',
  manual: ['reference/lost-files.md',
    'Hard links that have replaced different files come back as those separate files.'],
} as const;

const STALE_JOURNAL = {
  routes: LOSSY,
  trees: ['changed'],
  manual: ['reference/lost-files.md',
    'Otherwise it goes to .scoutfs-archive/quarantine, and the report names it.'],
  plan: 'A journal that may be from another time than its database goes to the quarantine.',
} as const;

const RECOVERY_EXCEPTIONS: readonly Exception[] = [
  { ...OFFLINE, routes: [...REBUILDS, DUMP, DATA_LOST] },
  { ...OFFLINE, routes: [METADATA_LOST, CATCH_UP], trees: ['new'] },
  { ...OFFLINE, routes: [METADATA_LOST, CATCH_UP], trees: ['changed'],
    files: new RegExp(UNTOUCHED_EXCLUDED.source + RELEASABLE.source) },

  {
    ...NEW_HANDLE,
    routes: [EARLIER_TIME],
    manual: ['limits.md', 'A rebuild on the mount, as for --at, changes all inode numbers, so NFS '
      + 'file handles become stale.'],
    plan: 'All NFS file handles become stale',
  },
  { ...RESIDUE, files: OUTDATED, trees: ['changed'] },
  { ...RESIDUE, files: /^conflicts\/|^hidden-xattrs\/(?!dir$)|\/hollow$|\/fifo2?$/ },
  { ...NEW_HANDLE, routes: ROLL_FORWARDS, trees: ['new'] },
  { ...NEW_HANDLE, routes: ROLL_FORWARDS, trees: ['changed'], files: UNTOUCHED_EXCLUDED },
  { ...NEW_HANDLE, routes: [DATA_LOST], files: OUTDATED, trees: ['changed'] },
  { ...NEW_HANDLE, routes: [REPAIR], files: /^in-one-leaf\//, trees: ['new'] },

  { ...NEW_MTIME, routes: [REPAIR], files: /^in-one-leaf$/, trees: ['new'] },
  { ...NEW_MTIME, routes: [DATA_LOST], trees: ['changed'],
    files: /^(immutable-files|merged-increment|[^/]*-quota|replaced-by-hard-links\/[ab])$/ },

  { ...NO_COPY, routes: LOSSY, files: OUTDATED, trees: ['changed'], aspects: DATA,
    becomes: 'earlier', report: LOSS },
  { ...SEPARATE_FILES, routes: LOSSY, plan: NO_COPY.plan, report: LOSS },
  { ...NO_COPY, routes: LOSSY, files: /\/log\.gz$/, trees: ['changed'], aspects: EXISTENCE,
    becomes: NONE, report: LOSS },
  ...[{ files: /^no-copies\/scratch$/ }, { files: /^no-copies\/flagged$/, report: LOSS }]
    .map((row) => ({ ...NO_COPY, ...row, aspects: EXISTENCE, becomes: NONE }))
    .flatMap((row): Exception[] => [
      { ...row, routes: [...REBUILDS, DUMP, DATA_LOST, METADATA_LOST] },
      { ...row, routes: [CATCH_UP], trees: ['new'] },
    ]),

  { ...STALE_JOURNAL, files: /-journal\/app\.db-wal$/, aspects: EXISTENCE, becomes: NONE,
    report: /^loss.*quarantine\// },
  { ...STALE_JOURNAL, files: /^newer-journal$/, aspects: /^state$/, becomes: 'ok 200 rows' },
  { ...STALE_JOURNAL, files: /^older-journal$/, aspects: /^state$/, becomes: 'ok 1400 rows' },

  {
    routes: LOSSY.filter((route) => route !== EARLIER_TIME),
    files: /^replaced-by-a-lost-file\/log$/,
    trees: ['changed'],
    aspects: EXISTENCE,
    becomes: 'yes',
    report: /put back/,
    manual: ['recover.md',
      'If the new file is lost, recover puts back the archived files that were deleted near it'],
    plan: 'Deleted files are put back if a lost file may have replaced them.',
  },
];

const RESTORE_EXCEPTIONS: readonly Exception[] = [
  { ...SEPARATE_FILES, routes: RESTORES },
  {
    routes: RESTORES,
    files: either(OUTDATED, OUTDATED_JOURNAL),
    trees: ['changed'],
    aspects: DATA,
    becomes: 'earlier',
    manual: ['reference/archive-commands.md', 'restore and rebuild return the newest archived '
      + 'version of each file, and list those that get an older one'],
  },
  {
    routes: RESTORES,
    files: NEVER_COPIED,
    aspects: EXISTENCE,
    becomes: NONE,
    manual: ['reference/archive-commands.md',
      '| Had no copy, and there is no older one | Does not create the file | The same |'],
  },
  {
    routes: RESTORES,
    files: /-journal$/,
    trees: ['changed'],
    aspects: /^state$/,
    becomes: /^(corrupt|ok .*)$/,
    manual: ['reference/lost-files.md', 'restore moves nothing. It names the file and exits 4 '
      + 'if the other '
      + 'file in the destination was written after the restored version.'],
  },
  {
    routes: RESTORES,
    files: /^conflicts\//,
    aspects: /^read$/,
    becomes: NONE,
    manual: ['archiver.md', 'restore returns the bytes that were on disk as a file without a '
      + 'conflict, names it, and exits with 1.'],
  },
  {
    routes: IN_PLACE,
    aspects: /^crtime$/,
    becomes: /^\d/,
    manual: ['restore.md', 'A restored file has a new creation time.'],
  },
  {
    routes: [ELSEWHERE],
    aspects: SCOUTFS_ONLY,
    becomes: NONE,
    manual: ['restore.md', 'Only a scoutfs volume gets hidden xattrs, project ids and retention.'],
  },
];

const NOT_IN_VIEW = {
  routes: VIEWS,
  aspects: /^(contents|holes|state)$/,
  becomes: /^(ENODATA|unreadable)$/,
  manual: ['history.md', 'That version has no consistent copy'],
} as const;

const VIEW_EXCEPTIONS: readonly Exception[] = [
  {
    routes: VIEWS,
    aspects: SCOUTFS_ONLY,
    becomes: NONE,
    manual: ['history.md',
      'The view shows no hidden xattrs, project ids, retention flags or creation times.'],
  },
  { ...NOT_IN_VIEW, files: NEVER_COPIED },
  { ...NOT_IN_VIEW, files: either(OUTDATED, OUTDATED_JOURNAL, /-journal$/), trees: ['changed'] },
  { ...NOT_IN_VIEW, site: 'tape', files: /-journal$/, aspects: /^state$/,
    manual: ['history.md', 'The view reads no file from tape'] },
  {
    routes: VIEWS,
    files: /^conflicts\//,
    aspects: /^(contents|holes)$/,
    becomes: 'EIO',
    manual: ['history.md', 'A file that had a conflict at that time gives EIO'],
  },
  {
    routes: VIEWS,
    site: 'tape',
    aspects: /^(contents|holes)$/,
    becomes: 'ENOMEDIUM',
    manual: ['history.md', 'The view reads no file from tape'],
  },
  {
    routes: [USERS_VIEW],
    aspects: /^xattr (trusted|security)\./,
    becomes: NONE,
    manual: ['reference/user-restore.md',
      'Files have no set-id bits, and no xattrs other than ACLs and user.*.'],
  },
  {
    routes: [USERS_VIEW],
    files: /\/setuid$/,
    aspects: /^mode$/,
    becomes: '755',
    manual: ['reference/user-restore.md', 'Files have no set-id bits'],
  },
  {
    routes: [USERS_VIEW],
    files: /\/(whiteout|disk|null)2?$/,
    aspects: /^(mode|device)$/,
    becomes: /^(600|none)$/,
    manual: ['reference/user-restore.md',
      'Device nodes are accessible only to root, and have no device number.'],
  },
];

export const EXCEPTIONS = [...RECOVERY_EXCEPTIONS, ...RESTORE_EXCEPTIONS, ...VIEW_EXCEPTIONS];
