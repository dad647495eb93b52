/**
 * The sums of all references, for `status`. Reading them is linear in the containers, and every
 * agent polls them, so this keeps no entry per container and reads again only after a long pause.
 *
 * Invariant: a container in which the last reading has seen no file causes a new one, so the loss
 * of its copies is reported at once.
 */
import { TOTALS_ID } from '../state/record.js';
import type { Context } from '../store/context.js';
import { HOUR_MS } from '../tuning.js';

/** A reading is valid for this multiple of its duration. */
const VALID_FACTOR = 200;
/** A reading that is quicker than this is always repeated. */
const CHEAP_MS = 100;

export interface Totals {
  archived: { containers: number; segments: number; bytes: number };
  /** The bytes that files refer to in each container that was asked for; null if no file does. */
  totals: ReadonlyMap<bigint, number | null>;
}

export class TotalsReader {
  private last: (Totals & { untilMs: number }) | null = null;

  constructor(private readonly ctx: Pick<Context, 'volume' | 'clock'>) {}

  async read(ids: readonly bigint[]): Promise<Totals> {
    const { last, ctx: { volume, clock } } = this;
    const startMs = clock.monotonicMs();
    if (last !== null && startMs < last.untilMs &&
      ids.every((id) => typeof last.totals.get(id) === 'number')) return last;
    const archived = { containers: 0, segments: 0, bytes: 0 };
    const totals = new Map<bigint, number | null>(ids.map((id) => [id, null]));
    for await (const { id, total, count } of volume.totals(TOTALS_ID)) {
      if (count <= 0) continue;
      archived.containers++;
      archived.segments += count;
      archived.bytes += total;
      if (totals.has(id)) totals.set(id, total);
    }
    const tookMs = clock.monotonicMs() - startMs;
    this.last = tookMs < CHEAP_MS ? null
      : { archived, totals, untilMs: startMs + Math.min(HOUR_MS, VALID_FACTOR * tookMs) };
    return { archived, totals };
  }
}
