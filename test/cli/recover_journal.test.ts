/**
 * Which devices an interrupted `scoutfs recover` continues with. docs/recover.md promises that it
 * continues, that it never formats a volume, and that it destroys other contents only with --force.
 */
import t from 'tap';
import type { Contents, Route } from '../../host/admin/recover/decision.js';
import type { Examined } from '../../host/admin/recover/devices.js';
import type { Journal } from '../../host/admin/recover/journal.js';
import { checkNotMixed, isJournalOf } from '../../host/admin/recover/journal.js';

const CLAIM = 'this recovery';
const PRIVATE = [{ nr: 14, addr: 1, port: 1 }];
const FINAL = [{ nr: 0, addr: 1, port: 1 }];
const UNKNOWN: Contents = { kind: 'foreign', what: 'unknown data' };

const volume = (role: 'metadata' | 'data', fsid = 1n): Contents => ({ kind: 'volume', role, fsid });

const PUBLIC_SEQ = 7;
const withSeq = (seq: number) => ({ seq }) as Examined['sb'];

const STATES = {
  blank: {},
  claimed: { claim: CLAIM },
  halfWritten: { contents: UNKNOWN, claim: CLAIM },
  newMeta: { contents: volume('metadata'), claim: CLAIM, slots: PRIVATE },
  newData: { contents: volume('data'), claim: CLAIM, slots: PRIVATE },
  publishedMeta: { contents: volume('metadata'), claim: CLAIM, slots: FINAL,
    sb: withSeq(PUBLIC_SEQ) },
  usedNewMeta: { contents: volume('metadata'), claim: CLAIM, slots: FINAL,
    sb: withSeq(PUBLIC_SEQ + 1) },
  oldMeta: { contents: volume('metadata'), slots: FINAL, sb: withSeq(PUBLIC_SEQ) },
  usedMeta: { contents: volume('metadata'), slots: FINAL, sb: withSeq(PUBLIC_SEQ + 1) },
  repairedMeta: { contents: volume('metadata'), slots: PRIVATE },
  oldData: { contents: volume('data'), slots: FINAL },
  dataOfEarlierRecovery: { contents: volume('data'), claim: 'another', slots: PRIVATE },
  otherVolume: { contents: volume('data', 2n), claim: CLAIM },
  forced: { contents: UNKNOWN, headHash: 'forced', hasSignature: true },
  unknown: { contents: UNKNOWN },
  formatted: { contents: { kind: 'foreign', what: 'btrfs' }, claim: CLAIM, hasSignature: true },
} satisfies Record<string, Partial<Examined>>;

type State = keyof typeof STATES;
type Outcome = 'continues' | 'plans again' | 'refuses';
type More = Partial<{ phase: Journal['phase']; force: boolean; isPublic: boolean }>;

const BOTH_LOST: Route = { situation: 'both_lost', volume: 'load', files: 'adopt' };
const METADATA_LOST: Route = { ...BOTH_LOST, situation: 'metadata_lost' };
const DATA_LOST: Route = { situation: 'data_lost', volume: 'repair', files: 'adopt' };

const device = (path: string, state: State): Examined => ({
  path, contents: { kind: 'blank' }, sizeBytes: 0, sb: null, slots: [], hasSignature: false,
  hasMounts: false, headHash: state, claim: null, ...STATES[state],
});

function outcomeOf(route: Route, meta: State, data: State, more: More): Outcome {
  const { phase = 'volume', force = false, isPublic = false } = more;
  const devices = { meta: device('/dev/null', meta), data: device('/dev/zero', data) };
  const journal = {
    meta: '/dev/null', data: '/dev/zero', fsid: '1', route, phase, slot: PRIVATE[0],
    finalSlots: FINAL, claim: CLAIM, publicSeq: PUBLIC_SEQ,
    forced: { meta: 'forced', data: 'forced' },
  } as Journal;
  if (isJournalOf(journal, devices, { isPublic, force })) return 'continues';

  try {
    checkNotMixed(journal, devices, force);
    return 'plans again';
  } catch {
    return 'refuses';
  }
}

function check(title: string, route: Route, cases: [State, State, Outcome, More?][]): void {
  void t.test(title, async (t) => {
    for (const [meta, data, outcome, more = {}] of cases) {
      t.equal(outcomeOf(route, meta, data, more), outcome,
        `${meta} and ${data}, ${JSON.stringify(more)}`);
    }
  });
}

check('both devices are lost', BOTH_LOST, [
  ['blank', 'blank', 'continues'],
  ['forced', 'forced', 'continues'],
  ['claimed', 'forced', 'continues'],
  ['halfWritten', 'claimed', 'continues'],
  ['halfWritten', 'blank', 'continues'],
  ['halfWritten', 'newData', 'continues'],
  ['newMeta', 'newData', 'continues'],
  ['halfWritten', 'unknown', 'continues', { force: true }],

  ['unknown', 'claimed', 'plans again'],
  ['halfWritten', 'otherVolume', 'plans again', { force: true }],
  ['newMeta', 'blank', 'plans again'],
  ['claimed', 'oldData', 'plans again', { force: true }],
  ['oldMeta', 'oldData', 'plans again'],

  ['halfWritten', 'unknown', 'refuses'],
  ['halfWritten', 'formatted', 'refuses'],
  ['halfWritten', 'oldData', 'refuses', { force: true }],
  ['halfWritten', 'dataOfEarlierRecovery', 'refuses'],
  ['oldMeta', 'newData', 'refuses'],
  ['newMeta', 'oldData', 'refuses', { phase: 'files' }],
]);

check('the metadata device is lost', METADATA_LOST, [
  ['forced', 'oldData', 'continues'],
  ['claimed', 'oldData', 'continues'],
  ['halfWritten', 'oldData', 'continues'],
  ['newMeta', 'oldData', 'continues'],

  // Each of these can be the original, which a repair saves.
  ['blank', 'oldData', 'plans again'],
  ['unknown', 'oldData', 'plans again', { force: true }],
  ['oldMeta', 'oldData', 'plans again'],
  ['oldMeta', 'dataOfEarlierRecovery', 'plans again'],
  ['halfWritten', 'blank', 'plans again'],
]);

check('the data device is lost', DATA_LOST, [
  ['oldMeta', 'forced', 'continues'],
  ['oldMeta', 'claimed', 'continues'],
  ['repairedMeta', 'claimed', 'continues'],
  ['repairedMeta', 'blank', 'continues'],
  ['repairedMeta', 'newData', 'continues'],
  ['repairedMeta', 'unknown', 'continues', { force: true }],

  ['oldMeta', 'oldData', 'plans again'],
  ['oldMeta', 'unknown', 'plans again', { force: true }],
  ['unknown', 'newData', 'plans again'],
  ['usedMeta', 'claimed', 'plans again'],

  ['repairedMeta', 'unknown', 'refuses'],
  ['repairedMeta', 'oldData', 'refuses'],
  ['repairedMeta', 'oldData', 'refuses', { phase: 'restore' }],
]);

check('the last step', BOTH_LOST, [
  ['newMeta', 'newData', 'continues', { phase: 'publish' }],
  ['publishedMeta', 'newData', 'continues', { phase: 'publish', isPublic: true }],
  ['publishedMeta', 'newData', 'continues', { phase: 'publish' }],

  // It may have been rolled back since.
  ['usedNewMeta', 'newData', 'plans again', { phase: 'publish' }],
]);
