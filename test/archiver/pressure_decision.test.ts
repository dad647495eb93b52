/**
 * The agent's decisions while processes wait for space, as tables. The figures are those of
 * docs/space.md, and of "The reserve" and "Open files" in docs/reference/archive-behaviour.md.
 */
import t from 'tap';
import type { Idleness, PressureFacts, PressureState, Survey }
  from '../../host/archiver/agent/pressure_decision.js';
import {
  NO_SHORTFALL, goalBytesOf, hasStalled, neededBytesOf, nextState, promisedTerms, shortfallOf,
} from '../../host/archiver/agent/pressure_decision.js';
import { DAY_MS, HOUR_MS, MINUTE_MS } from '../../host/archiver/tuning.js';
import { ALL_SEQS } from '../../host/observe/archive/space_protocol.js';

type Facts = Partial<PressureFacts>;

const GIB = 2 ** 30;
const WRITER = { seq: 7n, stageBytes: 0 };
const STAGER = { seq: 0n, stageBytes: 1000 };
const EXHAUSTED = { exhaustedSeq: 7n, isStageBlocked: false };
const STAGE_BLOCKED = { exhaustedSeq: 0n, isStageBlocked: true };
/** The reserve is 400 bytes, and the low watermark leaves 1600 free. */
const FULL: PressureFacts = {
  state: 'writers', demands: [], space: { totalBytes: 6400, freeBytes: 0 },
  watermarks: { low: 3 / 4, high: 7 / 8 }, shortfall: NO_SHORTFALL, isStalled: false,
};

const withFree = (freeBytes: number): Facts => ({ space: { ...FULL.space, freeBytes } });
const withHigh = (high: number): Facts => ({ watermarks: { ...FULL.watermarks, high } });

void t.test('the next state, from each state', async (t) => {
  const states: PressureState[] = ['off', 'stagers', 'writers', 'draining'];
  const rows: [title: string, facts: Facts, next: string][] = [
    ['a writer', { demands: [WRITER] }, 'writers writers writers writers'],
    ['a stager', { demands: [STAGER] }, 'stagers stagers writers writers'],
    ['both', { demands: [STAGER, WRITER] }, 'writers writers writers writers'],
    ['a writer, at the goal', { demands: [WRITER], ...withFree(1600) },
      'writers writers writers writers'],
    ['a writer, after giving up', { demands: [WRITER], shortfall: EXHAUSTED, isStalled: true },
      'writers writers writers writers'],
    ['no demand, below the goal', withFree(1599), 'off off draining draining'],
    ['no demand, at the goal', withFree(1600), 'off off off off'],
    ['no demand, nothing left to release', { shortfall: EXHAUSTED }, 'off off off off'],
    ['no demand, no progress', { isStalled: true }, 'off off off off'],
    ['no demand, a stager was blocked', { shortfall: STAGE_BLOCKED }, 'off off draining draining'],
  ];
  for (const [title, facts, next] of rows) {
    t.equal(states.map((state) => nextState({ ...FULL, ...facts, state })).join(' '), next, title);
  }
});

void t.test('the space that is needed, and the goal of release', async (t) => {
  const rows: [title: string, facts: Facts, neededBytes: number, goalBytes: number][] = [
    ['a writer', { demands: [WRITER] }, 400, 1600],
    ['a small stage', { demands: [{ ...STAGER, stageBytes: 10 }] }, 400, 1600],
    ['the largest stage', { demands: [STAGER, { ...STAGER, stageBytes: 3000 }] }, 3000, 3800],
    ['watermarks within the reserve', { watermarks: { low: 1, high: 1 } }, 100, 200],
  ];
  for (const [title, change, ...wanted] of rows) {
    const facts = { ...FULL, ...change };
    t.strictSame([neededBytesOf(facts), goalBytesOf(facts)], wanted, title);
  }
});

void t.test('the promise to writers', async (t) => {
  const rows: [title: string, facts: Facts, reserveBytes: number, exhaustedSeq: bigint][] = [
    ['half of the space above release.high', withHigh(15 / 16), 200, 0n],
    ['at least 1/64 of the device', withHigh(1), 100, 0n],
    ['at most 1/16 of the device', withHigh(3 / 4), 400, 0n],
    ['at most 16 GiB', { space: { totalBytes: 4096 * GIB, freeBytes: 0 } }, 16 * GIB, 0n],
    ['plus what a reader needs', { demands: [STAGER] }, 1400, 0n],
    ['unless the reader is blocked', { demands: [STAGER], shortfall: STAGE_BLOCKED }, 400, 0n],
    ['nothing left to release', { demands: [STAGER], shortfall: EXHAUSTED }, 400, 7n],
    ['no progress', { demands: [STAGER], isStalled: true }, 400, ALL_SEQS],
  ];
  for (const [title, facts, reserveBytes, exhaustedSeq] of rows) {
    t.strictSame(promisedTerms({ ...FULL, ...facts }), { reserveBytes, exhaustedSeq }, title);
  }
});

void t.test('the demands that a survey gives up', async (t) => {
  const both = [WRITER, STAGER];
  const writersAt = (...seqs: bigint[]): Survey['demands'] =>
    seqs.map((seq) => ({ ...WRITER, seq }));
  const tooLittle: Survey = { outlook: 'too little', demands: both, committedSeq: 10n,
    wasProgressing: false, idlePolls: 100 };
  const rows: [string, Partial<Survey>, Facts, bigint, boolean][] = [
    ['enough can be released', { outlook: 'enough' }, {}, 0n, false],
    ['open files, for 30 s', { outlook: 'after close', idlePolls: 30 }, {}, 0n, true],
    ['open files, for longer', { outlook: 'after close', idlePolls: 30.5 }, {}, 7n, true],
    ['too little can be released', {}, {}, 7n, true],
    ['too little, during progress', { wasProgressing: true }, {}, 0n, true],
    ['only a stager', { demands: [STAGER] }, { demands: [STAGER] }, 1n, true],
    ['not a writer with uncommitted data', { demands: writersAt(10n, 11n, 8n) }, {}, 10n, true],
    ['not a writer that came later', {}, { demands: [...both, ...writersAt(9n)] }, 7n, true],
    ['not a stager that has left', {}, { demands: [WRITER] }, 7n, false],
    ['none if pressure has ended', {}, { state: 'off', demands: [] }, 0n, false],
  ];
  for (const [title, survey, facts, exhaustedSeq, isStageBlocked] of rows) {
    t.strictSame(shortfallOf({ ...FULL, demands: both, ...facts }, { ...tooLittle, ...survey }),
      { exhaustedSeq, isStageBlocked }, title);
  }
});

void t.test('giving up for lack of progress', async (t) => {
  const healthy: Idleness =
    { idleMs: 0, failingMs: 0, isFailing: false, waitMs: MINUTE_MS, stepLimitMs: 5 * MINUTE_MS };
  const failingFor = (ms: number): Partial<Idleness> =>
    ({ idleMs: ms, failingMs: ms, isFailing: true });
  const rows: [title: string, idleness: Partial<Idleness>, isStalled: boolean][] = [
    ['a failure for less than release.wait', failingFor(MINUTE_MS - 1), false],
    ['a failure for release.wait', failingFor(MINUTE_MS), true],
    ['a long failure that has ended', { ...failingFor(HOUR_MS), isFailing: false }, false],
    ['no failure, less than 10 minutes', { idleMs: 10 * MINUTE_MS - 1 }, false],
    ['no failure, 10 minutes', { idleMs: 10 * MINUTE_MS }, true],
    ['a slow target', { idleMs: HOUR_MS, stepLimitMs: HOUR_MS }, false],
    ['within a long release.wait', { idleMs: HOUR_MS - 1, waitMs: HOUR_MS }, false],
    ['after a long release.wait', { idleMs: HOUR_MS, waitMs: HOUR_MS }, true],
    ['an unlimited release.wait', { ...failingFor(DAY_MS), waitMs: Infinity }, false],
  ];
  for (const [title, idleness, isStalled] of rows) {
    t.equal(hasStalled({ ...healthy, ...idleness }), isStalled, title);
  }
});
