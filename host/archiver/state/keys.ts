/**
 * The xattrs of the file `state` that `State` reads and writes. `xattrs.ts` has all others.
 * Run `npm run man` after a change.
 *
 * Invariants
 *   - a decoder accepts what any release has written, so a new field is `optional`
 *   - a stamp or a cursor is `advisory`, because the work that replaces it has to read it first
 */
import { fenceRecordOf } from '../../observe/archive/state_dir.js';
import { countOf, fieldsOf, textOf, u64Of } from '../../observe/archive/stored.js';
import type { Decoder } from './decoders.js';
import {
  advisory, booleanOf, dictionary, list, nullable, numberOf, object, optional, tuple,
} from './decoders.js';
import { gone, restored, rewritten, stateKey, stateKeys } from './family.js';
import { decodeHeartbeat } from './heartbeat.js';
import type { Encoding } from './ledger.js';
import { encodingOf } from './ledger.js';

/** A text that is only compared with an expected one. */
const tag = advisory(textOf);
/** In the meta index: seq and inode number. */
const position = tuple(u64Of, u64Of);

/** When periodic work was done, and under which policy. Earlier releases omit `placement`. */
const STAMP = { at: countOf, policy: tag, placement: tag };

const FINDINGS = {
  /** By target that was listed and has not failed: the objects that the volume does not know. */
  unknown: dictionary(numberOf),
  /** Some container is not whole on all targets of the rules, or on any. */
  found: object({ partial: booleanOf, stranded: booleanOf }),
};

const encoding: Decoder<Encoding> = (value, what) => {
  const fields = fieldsOf(value, what);
  return { ...fields, ...encodingOf(fields, what) };
};
const keyCounts = list(object({ target: textOf, containers: numberOf, encoding }));

export const STATE = {
  id: stateKey('arc.id', {
    decode: object({ id: textOf, created: countOf }),
    meaning: "the archive's id, as in the marker; also on `spare`",
    ifLost: restored('it is copied from `spare`'),
  }),
  policy: stateKey('arc.policy', {
    decode: object({
      text: textOf,
      revision: optional(countOf),
      hold: optional(object({ keepMs: nullable(countOf), since: countOf, elapsedMs: countOf })),
    }),
    meaning: 'the text of the policy, its `revision`, and the `hold` of a longer `keep`; also on '
      + '`spare`',
    ifLost: restored('it is copied from `spare`'),
  }),
  firstSeq: stateKey('arc.first_seq', {
    decode: advisory(object({ seq: u64Of })),
    meaning: 'the `seq` with which `recover` has created the volume, if it has written it offline',
    ifLost: gone('until its first base, the volume is treated as a loaded dump'),
  }),
  sources: stateKey('arc.sources', {
    decode: advisory(object({ files: list(tuple(textOf, textOf)) })),
    meaning: 'for the last 100 policy `files` that were stored: the id in the revision line, and '
      + 'the digest of the policy',
    ifLost: gone('a file that is edited again counts as outdated; print a new one'),
  }),
  changing: stateKeys('arc.changing.ID', {
    decode: advisory(object({ serial: countOf })),
    meaning: 'the lock of a command that stores a policy; its `serial` grows every second',
    ifLost: gone('two commands can store a policy at the same time'),
  }),
  directories: stateKey('arc.directories', {
    decode: advisory(object({ markers: list(tuple(textOf, countOf)) })),
    meaning: 'the `markers` of the directory targets that were added or moved after `init`: the '
      + "directory, and its marker's ctime in milliseconds",
    ifLost: gone('`setup --target` does not detect a copy of such a directory'),
  }),
  init: stateKey('arc.init', {
    decode: object({ id: textOf }),
    meaning: 'the `id` that an unfinished `init` has chosen',
    ifLost: gone('`init` refuses the targets that it has already marked'),
  }),
  cursor: stateKeys('arc.cursor.NAME', {
    decode: object({ epoch: tag, shares: advisory(list(optional(position))) }),
    meaning: 'a position in the meta index for each of the 16 shares of the inodes',
    ifLost: rewritten('the walk starts again'),
  }),
  rescan: stateKey('arc.rescan', {
    decode: advisory(object({ policy: textOf, placement: advisory(nullable(textOf)),
      started: countOf, endSeq: u64Of, periodic: advisory(booleanOf),
      stagesByRule: advisory(booleanOf) })),
    meaning: 'the latest rescan, which applies the rules again to all files up to `endSeq`. '
      + 'Without `stagesByRule`, agents do not stage the files of `release: never`',
    ifLost: rewritten('a rescan starts'),
  }),
  gaps: stateKey('arc.gaps', {
    decode: object({ end: position, gaps: optional(list(tuple(position, position, countOf))) }),
    meaning: 'up to 500 ranges of the meta index with no file to release, and the `end` of the '
      + 'search for them',
    ifLost: gone('the search starts again'),
  }),
  unreleasable: stateKey('arc.unreleasable', {
    decode: advisory(object({ inos: list(u64Of) })),
    meaning: 'a sample of the online files that cannot be released',
    ifLost: gone('`status` omits them until the next rescan'),
  }),
  clock: stateKey('arc.clock', {
    decode: object({ pairs: optional(list(tuple(countOf, u64Of))) }),
    meaning: 'pairs of time and sequence number, thinned with age',
    ifLost: rewritten('earlier changes count as new, which can delay copies and releases'),
  }),
  reads: stateKey('arc.reads', {
    decode: dictionary(advisory(countOf)),
    meaning: 'for each recent mount, the serial number of the last read that has moved its file in '
      + 'the release order',
    ifLost: gone('recently read files move once more'),
  }),
  once: stateKey('arc.once', {
    decode: advisory(decodeHeartbeat),
    meaning: 'the summary of the last `run --once`, in the form of a heartbeat',
    ifLost: rewritten('`status` omits that run, and `policy` cannot tell that it was of an earlier '
      + 'release'),
  }),
  swept: stateKey('arc.swept', {
    decode: advisory(object(STAMP)),
    meaning: 'the time of the last sweep',
    ifLost: rewritten('a sweep is due'),
  }),
  dormant: stateKeys('arc.dormant.DIRECTORY', {
    decode: advisory(object({
      /** Includes the mount: a repair or rollback changes ledgers unseen by the meta index. */
      terms: textOf,
      seq: u64Of,
      at: numberOf,
      /** By bucket, of the totals of the containers from before `at`. */
      digests: dictionary(textOf),
      /** Inode numbers in base 36, separated by commas. */
      active: textOf,
    })),
    meaning: 'when a sweep began at `at` and `seq`, only the `active` ledgers of that directory '
      + 'needed work',
    ifLost: gone('the sweep reads all ledgers of the directory'),
  }),
  ledgers: stateKey('arc.ledgers', {
    decode: advisory(object({ at: countOf, host: tag, pid: advisory(numberOf),
      dirs: list(countOf) })),
    meaning: "the directories that lacked a ledger at the keeper's last check",
    ifLost: rewritten('`status` checks all directories'),
  }),
  audit: stateKey('arc.audit', {
    decode: advisory(object({ ...STAMP, unknown: optional(FINDINGS.unknown),
      readmes: optional(dictionary(textOf)) })),
    meaning: 'the time of the last weekly audit, and by target the number of `unknown` objects and '
      + 'in `readmes` a hash of the last `README.txt` that was offered',
    ifLost: rewritten('an audit is due'),
  }),
  auditRequest: stateKeys('arc.audit.TARGET', {
    decode: object({}),
    meaning: 'the target is to be audited before the weekly audit',
    ifLost: gone('the target waits for the weekly audit'),
  }),
  auditing: stateKey('arc.auditing', {
    decode: advisory(object({
      placement: textOf,
      /** When the comparison began. */
      at: numberOf,
      /** The ledger directories below this number are done. */
      next: countOf,
      ...FINDINGS,
      /** By target: of the keys of the unknown objects. */
      digests: dictionary(numberOf),
      keys: keyCounts,
    })),
    meaning: "the checkpoint of an audit that compares the ledgers with the targets' listings",
    ifLost: gone('the comparison starts again'),
  }),
  verifying: stateKey('arc.verifying', {
    decode: advisory(object({
      placement: textOf,
      at: numberOf,
      /** The parts below this number are verified. */
      next: countOf,
      /** Of the comparison that came first. */
      findings: object(FINDINGS),
    })),
    meaning: "the checkpoint of an audit that has reached the catalogue's parts",
    ifLost: gone('the audit starts again'),
  }),
  history: stateKey('arc.history', {
    decode: object({ rules: tag }),
    meaning: 'a hash of the `rules` for which copies of all earlier versions were requested',
    ifLost: rewritten('the next audit requests them again'),
  }),
  searched: stateKey('arc.searched', {
    decode: dictionary(advisory(numberOf)),
    meaning: 'by target, a digest of the unknown objects that have no ledger in the catalogue',
    ifLost: gone('the next audit searches the catalogue for them again'),
  }),
  keys: stateKey('arc.keys', {
    decode: advisory(object({ policy: tag, at: numberOf, counts: keyCounts })),
    meaning: "in a large archive, the audit's `counts` of the containers from before `at`, by "
      + 'target and recipients',
    ifLost: gone('`status` reads all ledgers until the next audit'),
  }),
  index: stateKey('arc.index', {
    decode: advisory(object(STAMP)),
    meaning: 'the time of the weekly pass over the [index](#index)',
    ifLost: gone('that pass is due'),
  }),
  indexPaused: stateKey('arc.index.paused', {
    decode: advisory(object({ since: dictionary(countOf), policy: tag })),
    meaning: 'the time at which indexing was paused on each target',
    ifLost: gone('indexing is tried again'),
  }),
  verified: stateKey('arc.verified', {
    decode: advisory(object({ policy: tag, intervals: tag, at: list(optional(countOf)) })),
    meaning: 'for each share, the start of the last complete verification of its copies',
    ifLost: rewritten('the ledgers are searched for copies that are due'),
  }),
  tapeVerified: stateKeys('arc.verified.TARGET', {
    decode: object({ verifyMs: advisory(numberOf), at: advisory(numberOf), agent: tag,
      medium: tag }),
    meaning: 'for a sequential target: `at`, the start of the last complete verification under the '
      + 'interval `verifyMs`; the `agent` and `medium` of an unfinished one',
    ifLost: gone('the ledgers are searched for copies that are due'),
  }),
  moved: stateKey('arc.moved', {
    decode: advisory(object({ targets: list(tuple(textOf, countOf)) })),
    meaning: 'the name and time of the `targets` that have moved, until all their copies have been '
      + 'read at the new location',
    ifLost: gone('those copies count as read, and wait for their periodic verification'),
  }),
  movedParts: stateKeys('arc.moved.TARGET', {
    decode: advisory(object({ at: countOf, isCorrupt: booleanOf })),
    meaning: 'the target has moved `at` that time, and its catalogue has not been read since. '
      + '`isCorrupt`: it has been read, and no target could replace a corrupt part',
    ifLost: gone('the catalogue counts as read, and waits for the weekly audit'),
  }),
  online: stateKeys('arc.online.SHARE', {
    decode: object({ started: optional(countOf), ino: optional(countOf) }),
    meaning: 'when `verify_online` has `started` on that share, and its next `ino`, which is null '
      + 'after the end',
    ifLost: rewritten('the share is verified again'),
  }),
  locks: stateKeys('arc.locks.TARGET', {
    decode: advisory(object({
      /** The location and the lock that it is for. */
      terms: textOf,
      /** When the pass began. */
      at: numberOf,
      /** The last key that it has visited; null once it has visited all. */
      after: nullable(textOf),
      failed: list(textOf),
      /** The number of further failures. Only the next pass repeats those. */
      skipped: countOf,
      /** When the last successful confirmation of new objects began. */
      confirmed: advisory(numberOf),
    })),
    meaning: 'the progress of the pass that extends Object Locks',
    ifLost: gone('a new pass starts'),
  }),
  usage: stateKeys('arc.usage.UID', {
    decode: object({ files: countOf, bytes: countOf, requests: countOf, serial: tag }),
    meaning: "caches the sums of that user's pins and stage requests",
    ifLost: gone('the user can exceed the limits until the files are counted again'),
  }),
  cancelled: stateKey('arc.cancelled', {
    decode: object({ id: tag }),
    meaning: 'a random value that changes when stage requests are cancelled',
    ifLost: gone('agents check their queued requests once more'),
  }),
  forgotten: stateKeys('arc.forgotten.TARGET', {
    decode: object({}),
    meaning: '`forget` has completed, and no rule has named the target since',
    ifLost: gone('the target counts as not forgotten; run `forget` again'),
  }),
  kit: stateKey('arc.kit', {
    decode: object({ at: advisory(numberOf), host: tag, policy: tag, files: tag,
      options: advisory(list(textOf)), keys: advisory(list(textOf)) }),
    meaning: 'the time and `host` of the latest [recovery kit](recovery-kit.md), hashes of its '
      + '`policy` and `files`, its mount `options`, and the `keys` whose identities are in a kit',
    ifLost: gone('the volume counts as having no kit; write a new one'),
  }),
  fence: stateKeys('arc.fence.ADDRESS', {
    decode: (value, what) => fenceRecordOf(fieldsOf(value, what)),
    meaning: '`hosts`: the addresses that this member could fence in its last `setup`; `off`: '
      + 'those whose power was off; `digest`: SHA-256 of their fence agents and devices, without '
      + 'credentials',
    ifLost: gone('the cluster counts as not ready; run `setup` on that member'),
  }),
};
