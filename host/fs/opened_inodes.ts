/**
 * The files that applications have recently used on this mount (`file_use.ts`).
 *
 * By default reads do not change atime, so archive agents learn from this list which are in use.
 * The control file `opened_inodes` shows it, oldest first, as lines of `SERIAL INO`. Serial numbers
 * grow with every use, so a reader can skip what it has seen.
 *
 * Invariant: at most `max` inodes are listed, each once; the least recently used are dropped.
 */

const INODES_MAX = 100_000;
/** The part of a full list that is kept. */
const KEPT_SHARE = 0.9;

interface OpenedInodesState {
  listings: number;
  lastSerial: number;
  listedSerial: number;
  serials: [ino: number, serial: number][];
}

export class OpenedInodes {
  /** How often the list was read as `opened_inodes`. */
  listings = 0;
  private readonly serials = new Map<number, number>();
  private lastSerial = 0;
  private listedSerial = 0;

  constructor(private readonly max = INODES_MAX) {}

  /** Agents keep their position by rid, so the serial numbers must continue after a restart. */
  save(): OpenedInodesState {
    const { listings, lastSerial, listedSerial } = this;
    return { listings, lastSerial, listedSerial, serials: [...this.serials] };
  }

  restore(state: OpenedInodesState): void {
    this.listings = state.listings;
    this.lastSerial = state.lastSerial;
    this.listedSerial = state.listedSerial;
    for (const [ino, serial] of state.serials) this.serials.set(ino, serial);
  }

  opened(ino: number): void {
    this.serials.delete(ino);
    this.serials.set(ino, ++this.lastSerial);
    if (this.serials.size <= this.max) return;
    // In batches: each new iterator first passes the entries that were deleted before.
    for (const oldest of this.serials.keys()) {
      if (this.serials.size <= this.max * KEPT_SHARE) return;
      this.serials.delete(oldest);
    }
  }

  /** A file was in use until its close. That is news only if an agent has already seen its use. */
  closed(ino: number): void {
    if ((this.serials.get(ino) ?? Infinity) <= this.listedSerial) this.opened(ino);
  }

  text(): string {
    this.listings++;
    return this.peek();
  }

  /** For reads at irregular times, which must not shorten the periods of `file_use.ts`. */
  peek(): string {
    this.listedSerial = this.lastSerial;
    return Array.from(this.serials, ([ino, serial]) => `${serial} ${ino}\n`).join('');
  }
}
