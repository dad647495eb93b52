/**
 * The sweep's `judge` over all combinations of facts. The oracle restates the manual: what must
 * have been seen before an object is deleted, and that it is deleted once all that holds.
 */
import t from 'tap';
import type { Need } from '../../host/archiver/catalogue/needs.js';
import { execute } from '../../host/archiver/reclaim/execute.js';
import { judge } from '../../host/archiver/reclaim/judge.js';
import type { Facts, Verdict } from '../../host/archiver/reclaim/verdict.js';
import type { Copy, Ledger } from '../../host/archiver/state/ledger.js';
import type { Member } from '../../host/archiver/state/members.js';
import { Context } from '../../host/archiver/store/context.js';
import type { Inode } from '../../host/archiver/volume/volume.js';
import { ONE } from './scene.js';
import { archived, firstLedger } from './scene_steps.js';

const [NOW_MS, KEEP_MS, SEQ] = [1_000_000, 1000, 50n];
const SEGMENT = { offset: 0, length: 100, container: 1n, at: 512, sha256: '' };
const FILE: Member = { ino: 7n, segment: SEGMENT, isCurrent: true, isOnlyArchived: true };
const NEED = { ino: 7n, names: [], segment: SEGMENT } as unknown as Need;

/** The first value of each is the one that permits a deletion. */
const CHOICES = {
  mark: ['dead', 'old', 'none', 'needed'],
  keep: ['passed', 'not by the clock', 'not in the catalogue', 'forever'],
  members: ['none', 'file', 'uncertain', 'unknown'],
  catalogue: ['none', 'file', 'unknown'],
  successor: ['good', 'bad', 'unknown'],
  target: ['current', 'behind', 'down', 'unknown'],
  full: ['no', 'expired', 'young', 'unmarked', 'has space again'],
  onlyForDeleted: [true, false, undefined],
  cold: [false, true],
} as const;
type Case = { [K in keyof typeof CHOICES]: (typeof CHOICES)[K][number] };

function cases(): Case[] {
  return Object.entries(CHOICES).reduce<object[]>((all, [name, values]) =>
    all.flatMap((c) => values.map((value) => ({ ...c, [name]: value }))), [{}]) as Case[];
}

function copyOf(key: string, more: Partial<Copy> = {}): Copy {
  return { target: 'near', key, size: 2048, sha256: '', gaps: [], cold: false, written: NOW_MS - 1,
    verified: 0, bad: null, old: null, ...more };
}

function situation(c: Case): [Ledger, Facts] {
  const since = NOW_MS - KEEP_MS + (c.keep === 'not by the clock' ? 1 : 0);
  const isOld = c.mark === 'old';
  const [first, second] = [copyOf('a', { cold: c.cold, old: isOld ? { since } : null }), copyOf('b')];
  const ledger: Ledger = {
    id: 1n, wants: ['near'], added: [], more: [], uploads: [], into: [], done: true, repair: false,
    copies: isOld ? [first, second] : [first], old: isOld ? [{ ...first, since }] : [],
    dead: c.mark === 'dead' ? { since } : c.mark === 'needed' ? { since, needed: true } : null,
  };
  const unneededMs = NOW_MS - KEEP_MS + (c.full === 'young' ? 1 : 0);
  const facts: Facts = {
    policy: { keepMs: c.keep === 'forever' ? null : KEEP_MS,
      targets: [{ name: 'near', repack: false }] },
    abandonMs: Infinity, coldKeepMs: KEEP_MS, nowMs: NOW_MS, elapsedMs: NOW_MS, metaSeq: SEQ,
    coveredSeq: 0n, expiredSeq: c.keep === 'not in the catalogue' ? SEQ - 1n : SEQ,
    isClockSuspect: false, live: isOld ? { bytes: 100, files: 1 } : null,
    fullTargets: c.full === 'no' ? [] : ['near'],
    unneededMark: c.full === 'unmarked' ? null
      : { since: unneededMs, elapsed: unneededMs, dead: since },
    ...c.members !== 'unknown' && { members:
      { files: c.members === 'file' ? [FILE] : [], isUncertain: c.members === 'uncertain' } },
    ...c.catalogue !== 'unknown' && { catalogue: c.catalogue === 'file' ? [NEED] : [] },
    ...c.onlyForDeleted !== undefined && { isOnlyForDeleted: c.onlyForDeleted },
    ...c.successor !== 'unknown' && { successors: c.successor },
    replacements: new Map(c.successor === 'unknown' ? []
      : [['near', { copies: c.successor === 'good' ? [second] : [], isComplete: true }]]),
    targets: new Map(c.target === 'unknown' ? [] : [['near', { isReachable: c.target !== 'down',
      coveredSeq: c.target === 'behind' ? SEQ - 1n : SEQ,
      isFull: c.full !== 'no' && c.full !== 'has space again' }]]),
  };
  return [ledger, facts];
}

/** @returns the rule that deletes the object `a`, or null */
function expected(c: Case): string | null {
  if (c.keep === 'forever' || c.cold || c.successor === 'unknown') return null;
  if (c.mark === 'old') {
    const isNeeded = c.members === 'file' || c.catalogue === 'file';
    return c.keep === 'passed' && c.target === 'current' && c.catalogue !== 'unknown' &&
      ['none', 'file'].includes(c.members) && (c.successor === 'good' || !isNeeded)
      ? 'replaced' : null;
  }
  if (c.mark !== 'dead' || c.members !== 'none' || c.successor !== 'good') return null;
  const isFull = c.full !== 'no' && c.full !== 'has space again';
  const isTargetReady = (c.full === 'no' || c.onlyForDeleted !== undefined) &&
    (c.target === 'current' || (c.target === 'behind' && isFull && c.onlyForDeleted === true));
  if (!isTargetReady) return null;
  if (c.keep === 'passed') return c.catalogue === 'none' ? 'dead' : null;
  return ['expired', 'has space again'].includes(c.full) && c.onlyForDeleted === true
    ? 'full target' : null;
}

function deletionsOf(verdicts: readonly Verdict[]): string[] {
  return verdicts.flatMap((v) =>
    (v.action === 'delete' ? v.objects.map(({ key }) => `${v.rule}: ${key}`) : []));
}

void t.test('an object is deleted exactly when all its conditions are known to hold', async (t) => {
  const [wrong, rules] = [[] as string[], new Set<string | null>()];
  for (const c of cases()) {
    const [want, got] = [expected(c), deletionsOf(judge(...situation(c))).join()];
    rules.add(want);
    if (got !== (want === null ? '' : `${want}: a`)) wrong.push(`${JSON.stringify(c)}: ${got}`);
  }
  t.strictSame(wrong.slice(0, 5), []);
  t.strictSame(rules, new Set(['dead', 'replaced', 'full target', null]));
});

void t.test('a missing fact is asked for, and a known one never', async (t) => {
  const wrong = cases().filter((c) => {
    const [ledger, facts] = situation(c);
    const asked = judge(ledger, facts).filter((verdict) => verdict.action === 'ask');
    const isKnown = asked.some((q) =>
      ('target' in q ? facts[q.fact].has(q.target) : facts[q.fact] !== undefined));
    const best = Object.fromEntries(Object.entries(c).map(([name, value]) => [name,
      value === 'unknown' || value === undefined ? CHOICES[name as keyof Case][0] : value])) as Case;
    return isKnown || (expected(c) === null && expected(best) !== null && asked.length === 0);
  });
  t.strictSame(wrong.slice(0, 5), []);
});

void t.test('the executor refuses a forged verdict, and one whose facts no longer hold', async (t) => {
  const s = await archived(ONE);
  await using ctx = await Context.open(s.effects());
  await using file = await ctx.volume.openPath(firstLedger(s)) as Inode;
  const [ledger, facts] = situation(cases()[0] as Case);
  const [verdict] = judge(ledger, facts) as [Verdict];
  const execution = { targets: () => Promise.resolve(facts.targets), onDone: () => undefined };
  t.equal(verdict.action, 'delete');
  await t.rejects(execute(ctx, file, { ...verdict }, execution), /comes from judge/);
  facts.members = { files: [FILE], isUncertain: false };
  await t.rejects(execute(ctx, file, verdict, execution), /no file refers to it/);
});
