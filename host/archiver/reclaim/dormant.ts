/**
 * Lets the sweep skip the ledgers that needed no work last time and have not changed since. That
 * makes it cheap on an idle archive, and lets it continue after a restart.
 *
 *   state: arc.dormant.DIRECTORY   `Entry`
 *
 * Invariants
 *   - it only selects ledgers to read. A wrong entry can delay work, and never causes any.
 *   - every entry lapses within `periodMs`, each directory at another time
 */
import { hash } from 'node:crypto';
import { U64Set } from '../../util/u64_set.js';
import { endOf } from '../state/cursor.js';
import type { ValueOf } from '../state/family.js';
import { STATE } from '../state/keys.js';
import { LEDGER_DIRS, containerTimeMs } from '../state/ledger.js';
import type { LedgerEntry } from '../state/ledger.js';
import type { Context } from '../store/context.js';
import type { Live } from '../store/live_totals.js';

/** In units of `tuning.rescanMs`. */
const PERIOD_RESCANS = 4;
/** An entry must fit in an xattr. */
const ACTIVE_CHARS_MAX = 56_000;
/** Per directory. A changed total selects all ledgers of its bucket. */
const BUCKETS = 256n;
/** With more changed inodes, reading all ledgers is cheaper, or needs less memory. */
const CHANGES_PER_LEDGER_MAX = 50;
const CHANGES_MAX = 1 << 22;

type Totals = ReadonlyMap<bigint, Live>;

/** When a sweep began at `at` and `seq`, all ledgers of a directory but `active` were dormant. */
type Entry = ValueOf<typeof STATE.dormant>;

const bucketOf = (id: bigint): number => Number(id / BigInt(LEDGER_DIRS) % BUCKETS);

function digestsOf(totals: Totals, beforeMs: number): Entry['digests'] {
  const texts = new Map<number, string>();
  for (const [id, { bytes, files }] of totals) {
    if (containerTimeMs(id) >= beforeMs) continue;
    texts.set(bucketOf(id), `${texts.get(bucketOf(id)) ?? ''} ${id} ${bytes} ${files}`);
  }
  return Object.fromEntries([...texts].map(([bucket, text]) =>
    [bucket, hash('sha256', text, 'base64').slice(0, 8)]));
}

export class Dormant {
  readonly periodMs: number;
  private readonly entries = new Map<number, Entry>();
  private readonly changed = new U64Set();
  private readonly startMs: number;

  private constructor(private readonly ctx: Context, private readonly terms: string,
    private readonly seq: bigint) {
    this.periodMs = PERIOD_RESCANS * ctx.tuning.rescanMs;
    this.startMs = ctx.now();
  }

  /** @param terms all that a verdict depends on, apart from the ledger, its total and the time */
  static async load(ctx: Context, terms: string, containers: number, dirs: readonly number[]):
  Promise<Dormant> {
    const { rid, committedSeq } = await ctx.volume.stat();
    const dormant = new Dormant(ctx, `${rid} ${terms}`, committedSeq);
    let first = committedSeq;
    for (const dirNr of dirs) {
      const entry = await ctx.state.get(STATE.dormant.of(dirNr));
      if (entry?.terms !== dormant.termsOf(dirNr)) continue;
      dormant.entries.set(dirNr, entry);
      if (entry.seq < first) first = entry.seq;
    }
    let left = Math.min(CHANGES_MAX, CHANGES_PER_LEDGER_MAX * containers);
    for await (const { ino } of ctx.volume.inodes(endOf(first), committedSeq)) {
      ctx.stop.check();
      if (left-- === 0) return new Dormant(ctx, dormant.terms, committedSeq);
      dormant.changed.add(ino);
    }
    return dormant;
  }

  /** Those of a directory's ledgers that have to be read. */
  select(dirNr: number, ledgers: LedgerEntry[], totals: Totals): LedgerEntry[] {
    const entry = this.entries.get(dirNr);
    if (entry === undefined) return ledgers;
    const [digests, active] = [digestsOf(totals, entry.at), new Set(entry.active.split(','))];
    return ledgers.filter(({ id, ino }) => containerTimeMs(id) >= entry.at ||
      digests[bucketOf(id)] !== entry.digests[bucketOf(id)] ||
      active.has(ino.toString(36)) || this.changed.has(ino));
  }

  /** @param active the inodes of the selected ledgers that are not dormant */
  async note(dirNr: number, active: readonly bigint[], totals: Totals): Promise<void> {
    const { ctx: { state }, startMs } = this;
    const entry: Entry = { terms: this.termsOf(dirNr), seq: this.seq, at: startMs,
      digests: digestsOf(totals, startMs), active: active.map((ino) => ino.toString(36)).join() };
    if (entry.active.length > ACTIVE_CHARS_MAX) await state.remove(STATE.dormant.of(dirNr));
    else await state.set(STATE.dormant.of(dirNr), entry);
  }

  private termsOf(dirNr: number): string {
    return `${this.terms} ${Math.floor(this.startMs / this.periodMs + dirNr / LEDGER_DIRS)}`;
  }
}
