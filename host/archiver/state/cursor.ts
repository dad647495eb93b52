/**
 * A persistent position in the meta index, one for each share of the inodes.
 *
 * All shares of a cursor are in one xattr, `arc.cursor.NAME`. Two agents that save at the same
 * time can move each other's shares back, which only repeats work.
 *
 * Invariant: a saved position never passes an inode whose work is not done. Changes of one mount
 * become durable in order, so saving needs no commit.
 */
import type { Position, Volume } from '../volume/volume.js';
import { INO_MAX, isBefore } from '../volume/volume.js';
import { STATE } from './keys.js';
import type { State } from './state.js';

export const SHARES = 16;
export const ALL_SHARES: readonly number[] = Array.from({ length: SHARES }, (_, i) => i);
export const START: Position = { seq: 0n, ino: 0n };

/** Groups of 1024 inodes stay together, because they share a cluster lock. */
export function shareOf(ino: bigint): number {
  return Number((ino >> 10n) % BigInt(SHARES));
}

export function endOf(seq: bigint): Position {
  return { seq, ino: INO_MAX };
}

export function later(a: Position, b: Position): Position {
  return isBefore(a, b) ? b : a;
}

export function earliest(positions: readonly Position[]): Position {
  return positions.reduce((a, b) => (isBefore(a, b) ? a : b), endOf(INO_MAX));
}

/** The saved position of each share. One that was saved under another epoch is at the start. */
export async function readCursor(state: State, name: string, epoch = ''): Promise<Position[]> {
  const stored = await state.get(STATE.cursor.of(name));
  const shares = stored?.epoch === epoch ? stored.shares ?? [] : [];
  return ALL_SHARES.map((share) => {
    const [seq, ino] = shares[share] ?? [0n, 0n];
    return { seq, ino };
  });
}

export class Cursor {
  private shares: readonly number[] = [];
  private walked: Position[] = [];
  /** Work was left undone, so `walked` is ahead of what may be saved. */
  private isHeld = false;

  constructor(private readonly volume: Volume, private readonly state: State,
    private readonly name: string, readonly epoch = '') {}

  /**
   * Continues from the saved positions when the shares differ from the previous call's.
   * @returns whether they do
   */
  async assign(shares: readonly number[]): Promise<boolean> {
    if (this.walked.length > 0 && shares.join() === this.shares.join()) return false;
    await this.rewind();
    this.shares = shares;
    return true;
  }

  async rewind(): Promise<void> {
    this.walked = await readCursor(this.state, this.name, this.epoch);
    this.isHeld = false;
  }

  /** Stops saving until `rewind` or `release`. The walk continues, so other work is not held up. */
  hold(): void {
    this.isHeld = true;
  }

  /** Resumes saving: the work that was left is done. */
  release(): void {
    this.isHeld = false;
  }

  get positions(): readonly Position[] {
    return this.walked;
  }

  positionOf(share: number): Position {
    return this.walked[share] ?? START;
  }

  /** Skips what another cursor has walked. */
  follow(other: readonly Position[]): void {
    this.walked = this.walked.map((at, share) => later(at, other[share] ?? START));
  }

  hasReached(seq: bigint): boolean {
    return this.shares.every((share) => !isBefore(this.positionOf(share), endOf(seq)));
  }

  /** The inodes of the assigned shares that are ahead, up to `lastSeq`, which is committed. */
  async *ahead(lastSeq: bigint, index: Pick<Volume, 'inodes'> = this.volume):
  AsyncGenerator<Position, void, undefined> {
    if (this.hasReached(lastSeq)) return;
    const from = earliest(this.shares.map((share) => this.positionOf(share)));
    for await (const at of index.inodes(from, lastSeq)) {
      const share = shareOf(at.ino);
      if (this.shares.includes(share) && isBefore(this.positionOf(share), at) &&
        !this.state.isOwnInode(at.ino)) yield at;
    }
  }

  /** @param save false when nothing was passed: saving would itself be a change to walk over */
  async advance(to: Position, save: boolean): Promise<void> {
    for (const share of this.shares) this.walked[share] = later(this.positionOf(share), to);
    if (!save || this.isHeld) return;
    await this.saveEach((share) => this.positionOf(share));
  }

  /** Saves a position up to which all work is done, although the walk is further. */
  save(to: Position): Promise<void> {
    return this.saveEach(() => to);
  }

  private async saveEach(positionOf: (share: number) => Position): Promise<void> {
    const saved = await readCursor(this.state, this.name, this.epoch);
    await this.store(saved.map((at, share) =>
      (this.shares.includes(share) ? later(at, positionOf(share)) : at)));
  }

  /** Sets the saved positions of all shares. */
  async store(positions: readonly Position[]): Promise<void> {
    await this.state.set(STATE.cursor.of(this.name),
      { epoch: this.epoch, shares: positions.map(({ seq, ino }) => [seq, ino] as const) });
  }
}
