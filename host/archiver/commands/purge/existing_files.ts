/**
 * Finds the existing file of a member that the catalogue does not list. Its tar header has only the
 * name and the inode number that the file had when it was copied.
 *
 * Invariant: a rebuild changes inode numbers, so a number counts only for the containers of the
 * volume that has assigned it. A volume is known by the time at which it got the archive.
 */
import { latin1 } from '../../format/tar.js';
import { SpillTable } from '../../spill/spill_table.js';
import type { Context } from '../../store/context.js';
import { STATE_DIR } from '../../volume/state_paths.js';

const prefixOf = (sinceMs: number, ino: number | string): string => `${sinceMs} ${ino} `;

export class ExistingFiles implements AsyncDisposable {
  /** The present names, by the inode numbers in earlier volumes. */
  private readonly renumbered: SpillTable;
  private readonly earlierSinceMs = new Set<number>();
  private ownSinceMs = 0;

  constructor(private readonly ctx: Context) {
    this.renumbered = new SpillTable(ctx.spill);
  }

  /** Precedes all other calls. */
  async open(): Promise<void> {
    await using dir = await this.ctx.volume.openPath(STATE_DIR);
    const crtimeNs = (await dir?.stat())?.crtimeNs ?? 0n;
    this.ownSinceMs = Number(crtimeNs / 1_000_000n);
  }

  /** Notes a number that an existing file has had. All of these calls precede `nameOf`. */
  async add(sinceMs: number, ino: number, name: string): Promise<void> {
    if (sinceMs === this.ownSinceMs) return;
    this.earlierSinceMs.add(sinceMs);
    await this.renumbered.add(prefixOf(sinceMs, ino) + JSON.stringify(name));
  }

  /** @returns the name of the file that had the number at that time; null if it is gone */
  async nameOf(ino: string, timeMs: number): Promise<string | null> {
    if (timeMs >= this.ownSinceMs) return this.nameInVolume(BigInt(ino));

    const sinceMs = Math.max(0, ...this.earlierSinceMs.values().filter((ms) => ms <= timeMs));
    const [name] = await Array.fromAsync(this.renumbered.scan(prefixOf(sinceMs, ino)));
    return name === undefined ? null : JSON.parse(name) as string;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.renumbered[Symbol.asyncDispose]();
  }

  private async nameInVolume(ino: bigint): Promise<string | null> {
    const { volume } = this.ctx;
    await using file = await volume.open(ino);
    if (file?.posix.type !== 'file') return null;

    const [name] = await volume.paths(ino, 1);
    return name === undefined ? null : latin1(name);
  }
}
