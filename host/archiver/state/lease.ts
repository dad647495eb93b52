/**
 * The holder's side of a lease: an xattr that a process rewrites to show that it is alive. Other
 * processes time its value with `LeaseObserver`, and remove it once it has expired.
 *
 *   hold          an exclusive lease, renewed by a timer. Once it is removed, it is lost.
 *   PolledLease   a process's own entry, renewed by its polling loop, and created again if removed
 *
 * Invariants
 *   - leases are advisory: a paused holder continues its work after it has lost the lease
 *   - a failed renewal is retried, and a lease that cannot be removed expires
 *   - names, values and periods are the caller's. Agents of all supported releases share them.
 */
import type { Clock } from '../../env/clock.js';
import { encodeJson, nowMs } from '../../observe/archive/stored.js';
import { Stop } from '../stop.js';
import type { Inode } from '../volume/volume.js';

export type LeaseFile = Pick<Inode, 'getXattr' | 'setXattr' | 'removeXattr'>;

interface Terms {
  clock: Clock;
  renewMs: number;
}

export interface HoldTerms extends Terms {
  /** Must differ with each call. @param renewals 0 for the first value */
  value: (renewals: number) => object;
  /** A random ID that every value contains. Required if other processes use the same name. */
  holder?: string;
  /** Called once per period. If it returns false, that renewal is skipped. */
  shouldRenew?: () => boolean;
}

/** Disposal removes the xattr, unless another process has taken it. It never throws. */
export interface HeldLease extends AsyncDisposable {
  /** Resolves after the disposal, or once the lease is found to be lost. */
  ended: Promise<void>;
}

/** Creates a lease, and renews it until its disposal. @returns null if the name is taken */
export async function hold(file: LeaseFile, name: string, terms: HoldTerms):
Promise<HeldLease | null> {
  if (!await file.setXattr(name, encodeJson(terms.value(0)), 'create')) return null;

  const disposal = new Stop(terms.clock);
  const ended = renewUntil(disposal, file, name, terms).catch(() => undefined);
  return {
    ended,
    async [Symbol.asyncDispose]() {
      disposal.stop();
      await ended;
    },
  };
}

async function renewUntil(disposal: Stop, file: LeaseFile, name: string,
  { renewMs, value, holder, shouldRenew }: HoldTerms): Promise<void> {
  const isOwn = async (): Promise<boolean> =>
    holder === undefined || (await file.getXattr(name))?.includes(holder) === true;

  for (let renewals = 1; ; renewals++) {
    await disposal.sleep(renewMs);
    if (disposal.stopped) break;

    try {
      if (!await isOwn()) return;
      if (shouldRenew?.() === false) continue;
      if (!await file.setXattr(name, encodeJson(value(renewals)), 'replace')) return;
    } catch {
      // A lease is valid for several periods, so the next renewal can still save it.
    }
  }

  if (await isOwn()) await file.removeXattr(name);
}

/** The values of the leases of one kind, by name. @param names a listing of the file's xattrs */
export async function readLeases(file: Inode, kind: string, names?: Iterable<string>):
Promise<Map<string, Buffer>> {
  const values = new Map<string, Buffer>();
  for (const name of names ?? await file.hiddenXattrNames()) {
    const value = name.startsWith(kind) ? await file.getXattr(name) : null;
    if (value !== null) values.set(name, value);
  }
  return values;
}

/** Its value is `{at, validMs, ...fields}`. It expires if the holder's loop hangs. */
export class PolledLease {
  private last: { text: string; atMs: number } | null = null;

  constructor(private readonly file: LeaseFile, private readonly name: string,
    private readonly terms: Terms & { validMs: number }) {}

  get isDue(): boolean {
    const { clock, renewMs } = this.terms;
    return this.last === null || clock.monotonicMs() - this.last.atMs >= renewMs;
  }

  /** Writes the entry if it has changed or is due for renewal. @param fields null for no entry */
  async publish(fields: object | null): Promise<void> {
    const { clock, validMs } = this.terms;
    const text = encodeJson(fields).toString();
    const isSame = this.last?.text === text;
    if (isSame && !this.isDue) return;

    if (fields !== null) {
      await this.file.setXattr(this.name, encodeJson({ at: nowMs(clock), validMs, ...fields }));
    } else if (!isSame) {
      await this.file.removeXattr(this.name);
    }
    this.last = { text, atMs: clock.monotonicMs() };
  }

  /** As `publish`, whatever was written before. */
  publishNow(fields: object | null): Promise<void> {
    this.last = null;
    return this.publish(fields);
  }
}
