/**
 * Leases between processes (docs/architecture.md): when an observer finds one expired, through
 * pauses, wrong clocks and failed renewals. For the leases of fcntl(2), see leases.test.ts.
 */
import t from 'tap';
import type { HoldTerms, LeaseFile } from '../../host/archiver/state/lease.js';
import { PolledLease, hold } from '../../host/archiver/state/lease.js';
import type { Heartbeat } from '../../host/archiver/store/heartbeat.js';
import { AgentWatch } from '../../host/archiver/store/heartbeat.js';
import { LeaseObserver } from '../../host/observe/archive/lease_observer.js';
import { Leases, leaseOf } from '../../host/observe/archive/space_protocol.js';
import { nowMs } from '../../host/observe/archive/stored.js';
import { errnoError } from '../../host/observe/errors.js';
import { SimClock } from '../lib/simclock.js';

const NAME = 'lease';
const RENEW_MS = 10_000;
const VALID_MS = 30_000;
const EPOCH_SEC = 1_700_000_000;
const DAY_SEC = 86_400;

class MemoryFile implements LeaseFile {
  readonly xattrs = new Map<string, Buffer>();
  isFailing = false;
  writes = 0;

  get text(): string | undefined {
    return this.xattrs.get(NAME)?.toString();
  }

  async getXattr(name: string): Promise<Buffer | null> {
    return this.xattrs.get(name) ?? null;
  }

  async setXattr(name: string, value: Uint8Array, only?: 'create' | 'replace'): Promise<boolean> {
    this.countWrite();
    if (only === (this.xattrs.has(name) ? 'create' : 'replace')) return false;
    this.xattrs.set(name, Buffer.from(value));
    return true;
  }

  async removeXattr(name: string): Promise<boolean> {
    this.countWrite();
    return this.xattrs.delete(name);
  }

  private countWrite(): void {
    if (this.isFailing) throw errnoError('ENOSPC', 'the metadata device is full');
    this.writes++;
  }
}

function termsOf(clock: SimClock, holder: string): HoldTerms {
  return { clock, renewMs: RENEW_MS, holder, value: (beat) => ({ holder, beat }) };
}

type Span = readonly [afterSec: number, lastSec: number];

interface Row {
  title: string;
  /** The holder's wall clock, relative to the observer's. */
  skewSec?: number;
  holderPaused?: Span;
  observerPaused?: Span;
  failing?: Span;
  /** The holder's work does not advance. */
  stuck?: Span;
  /** When the observer first finds the lease expired. The renewals are due at 10 s, 20 s, ... */
  expiresSec: number | null;
}

const FROM_15: Span = [15, Infinity];
const ROWS: readonly Row[] = [
  { title: 'a live holder', expiresSec: null },
  { title: 'a killed holder', holderPaused: FROM_15, expiresSec: 40 },
  { title: 'a holder that pauses for 20 s', holderPaused: [15, 35], expiresSec: null },
  { title: 'a holder that pauses for 21 s', holderPaused: [15, 36], expiresSec: 40 },
  { title: 'a paused observer, a live holder', observerPaused: [15, 70], expiresSec: null },
  { title: 'a paused observer, a killed holder', observerPaused: [15, 70], holderPaused: FROM_15,
    expiresSec: 71 },
  { title: 'a live holder whose clock is behind', skewSec: -DAY_SEC, expiresSec: null },
  { title: 'a live holder whose clock is ahead', skewSec: DAY_SEC, expiresSec: null },
  { title: 'a killed holder whose clock is ahead', skewSec: DAY_SEC, holderPaused: FROM_15,
    expiresSec: 40 },
  { title: 'two failed renewals', failing: [15, 35], expiresSec: null },
  { title: 'three failed renewals', failing: [15, 45], expiresSec: 40 },
  { title: 'work that is stuck for one period', stuck: [15, 25], expiresSec: null },
  { title: 'work that stays stuck', stuck: FROM_15, expiresSec: 40 },
];

/** Runs a holder and an observer for 100 s, each with its own clock. */
async function expirySecOf(row: Row, kind: 'held' | 'polled'): Promise<number | null> {
  const file = new MemoryFile();
  const clock = new SimClock(EPOCH_SEC + (row.skewSec ?? 0));
  const observerClock = new SimClock(EPOCH_SEC);
  let sec = 0;
  const isIn = (span?: Span): boolean => span !== undefined && sec > span[0] && sec <= span[1];

  const observer = new LeaseObserver(observerClock);
  const leases = new Leases(observerClock, leaseOf);
  const isExpired = (): boolean => (kind === 'polled' ? !leases.live(file.xattrs).has(NAME)
    : observer.unchangedMs(NAME, file.xattrs.get(NAME) ?? null) >= VALID_MS);
  // The observer is running before the lease exists.
  isExpired();

  const polled = new PolledLease(file, NAME, { clock, renewMs: RENEW_MS, validMs: VALID_MS });
  if (kind === 'polled') {
    await polled.publish({});
  } else {
    await hold(file, NAME, { clock, renewMs: RENEW_MS, value: () => ({ at: nowMs(clock) }),
      shouldRenew: () => !isIn(row.stuck) });
  }

  for (sec = 1; sec <= 100; sec++) {
    file.isFailing = isIn(row.failing);
    if (!isIn(row.holderPaused)) {
      await clock.advance(1000);
      if (kind === 'polled' && !isIn(row.stuck)) await polled.publish({}).catch(() => undefined);
    }

    await observerClock.advance(1000);
    if (!isIn(row.observerPaused) && isExpired()) return sec;
  }
  return null;
}

for (const kind of ['held', 'polled'] as const) {
  void t.test(`a ${kind} lease expires 30 s after its last renewal`, async (t) => {
    for (const row of ROWS) t.equal(await expirySecOf(row, kind), row.expiresSec, row.title);
  });
}

void t.test('a held lease is exclusive until its disposal', async (t) => {
  const file = new MemoryFile();
  const clock = new SimClock();
  const lease = await hold(file, NAME, termsOf(clock, 'first'));
  t.equal(await hold(file, NAME, termsOf(clock, 'second')), null);
  await clock.advance(2 * RENEW_MS);
  t.equal(file.text, '{"holder":"first","beat":2}');

  await lease?.[Symbol.asyncDispose]();
  t.equal(file.text, undefined);
});

void t.test('a holder that has lost its lease leaves that of its successor alone', async (t) => {
  for (const continuesMs of [0, RENEW_MS]) {
    const file = new MemoryFile();
    const clock = new SimClock();
    const lease = await hold(file, NAME, termsOf(clock, 'first'));
    file.xattrs.clear();
    await hold(file, NAME, termsOf(new SimClock(), 'second'));

    await clock.advance(continuesMs);
    await lease?.[Symbol.asyncDispose]();
    t.equal(file.text, '{"holder":"second","beat":0}', `disposal after ${continuesMs} ms`);
  }
});

void t.test('a held lease that was removed ends, and is not created again', async (t) => {
  const file = new MemoryFile();
  const clock = new SimClock();
  const lease = await hold(file, NAME, { clock, renewMs: RENEW_MS, value: (beat) => ({ beat }) });
  file.xattrs.clear();

  await clock.until(Promise.resolve(lease?.ended), VALID_MS);
  t.equal(clock.monotonicMs(), RENEW_MS);
  t.equal(file.text, undefined);
});

void t.test('a held lease that cannot be removed is left to expire', async (t) => {
  const file = new MemoryFile();
  const clock = new SimClock();
  const lease = await hold(file, NAME, termsOf(clock, 'first'));
  file.isFailing = true;
  await lease?.[Symbol.asyncDispose]();

  file.isFailing = false;
  await clock.advance(VALID_MS);
  t.equal(file.text, '{"holder":"first","beat":0}');
});

void t.test('a polled lease is written only when it changes or is due', async (t) => {
  const file = new MemoryFile();
  const clock = new SimClock(0);
  const lease = new PolledLease(file, NAME, { clock, renewMs: RENEW_MS, validMs: VALID_MS });
  for (const bytes of [1, 1, 2, 2]) await lease.publish({ bytes });
  t.equal(file.writes, 2);
  await lease.publishNow({ bytes: 2 });
  t.equal(file.writes, 3);

  file.xattrs.clear();
  await clock.advance(RENEW_MS);
  await lease.publish({ bytes: 2 });
  t.equal(file.text, '{"at":10000,"validMs":30000,"bytes":2}', 'a renewal creates it again');

  await lease.publish(null);
  await clock.advance(RENEW_MS);
  await lease.publish(null);
  t.equal(file.text, undefined);
  t.equal(file.writes, 5, 'it is removed once');
});

void t.test('an observer forgets leases that are absent or not kept', async (t) => {
  const clock = new SimClock();
  const observer = new LeaseObserver(clock);
  const ages = (): number[] =>
    ['kept', 'absent', 'dropped'].map((name) => observer.unchangedMs(name, 1));
  ages();
  observer.keep(['kept', 'absent']);
  observer.unchangedMs('absent', null);

  await clock.advance(VALID_MS);
  t.equal(observer.unchangedMs('absent', null), 0);
  t.strictSame(ages(), [VALID_MS, 0, 0]);
});

void t.test('the time in a heartbeat counts only until its next beat', async (t) => {
  const rows = [{ skewSec: -20, firstMs: 20_000 }, { skewSec: -DAY_SEC, firstMs: 60_000 },
    { skewSec: DAY_SEC, firstMs: 0 }];
  for (const { skewSec, firstMs } of rows) {
    const clock = new SimClock();
    const watch = new AgentWatch(clock);
    const silentMsOf = (beat: Heartbeat) => watch.observe([beat], RENEW_MS)[0]?.silentMs;
    const first = { id: 'agent', at: nowMs(clock) + 1000 * skewSec, beat: 1 } as Heartbeat;
    t.equal(silentMsOf(first), firstMs, `a clock that is off by ${skewSec} s`);

    await clock.advance(RENEW_MS);
    t.equal(silentMsOf(first), firstMs + RENEW_MS);
    t.equal(silentMsOf({ ...first, at: first.at + RENEW_MS, beat: 2 }), 0);
  }
});

void t.test('an agent that died between two distant observations is dead', async (t) => {
  const clock = new SimClock();
  const watch = new AgentWatch(clock);
  const first = { id: 'agent', at: nowMs(clock), beat: 1 } as Heartbeat;
  t.match(watch.observe([first], RENEW_MS), [{ isAlive: true }]);

  await clock.advance(1000 * DAY_SEC);
  const last = { ...first, at: first.at + RENEW_MS, beat: 2 };
  t.match(watch.observe([last], RENEW_MS), [{ isAlive: false }]);
});
