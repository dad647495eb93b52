/**
 * Identifies and positions the cartridge in a drive, and runs jobs on a drive.
 *
 * Invariant: barcodes and the driver's file number are hints. Only a label that this process has
 * read proves which cartridge is loaded and where the tape is. A correct hint saves a rewind.
 */
import { TAPE_BLOCK_BYTES, TapeError } from '../env/tape.js';
import { Access, driveInUse } from './access.js';
import type { DriveConfig } from './config.js';
import type { TapeContext } from './context.js';
import { isSuspended, mustUnloadWhenIdle, readDrive, requireDrives } from './drives.js';
import { CartridgeBusy, Stranded, WrongCartridge, isTapeError } from './errors.js';
import type { Label, VolumeLabel } from './format.js';
import { decodeLabel } from './format.js';
import { Loader } from './loader.js';
import type { Cartridge } from './object_index.js';
import { RUN_SCAN } from './object_index.js';

/** Enough for another host to start an owner, and for that to unload its idle drive. */
export const STRANDED_MS_MAX = 5 * 60_000;
export const CARTRIDGE_RETRY_MS = 5000;

/** What is at the beginning of a cartridge. */
export type Identity = VolumeLabel | 'blank' | 'foreign' | 'unreadable';

export function identityText(found: Identity): string {
  if (found === 'blank') return 'is blank';
  if (found === 'foreign') return 'holds data without a scoutfs label';
  if (found === 'unreadable') return 'has an unreadable first block';
  return `is labelled ${found.name} of pool ${found.pool}`;
}

export class Library extends Loader {
  readonly buffer = Buffer.allocUnsafe(TAPE_BLOCK_BYTES);

  /** For jobs: repeats `action` for a time while it needs a cartridge from another drive. */
  async retrying<T>(action: () => Promise<T>): Promise<T> {
    const { clock, config } = this.ctx;
    const deadlineMs = clock.monotonicMs() + Math.min(STRANDED_MS_MAX, config.waitMs);
    for (;;) {
      try {
        return await action();
      } catch (e) {
        const isElsewhere = e instanceof CartridgeBusy || e instanceof Stranded;
        if (!isElsewhere || clock.monotonicMs() >= deadlineMs) throw e;
        await clock.sleep(CARTRIDGE_RETRY_MS);
      }
    }
  }

  loadWhenFree(name: string): Promise<void> {
    return this.retrying(() => this.load(name));
  }

  /** Stops all other drives for the rest of a job, which may then change the list of cartridges. */
  async takePool(): Promise<void> {
    await this.close();
    await this.access.exclude();
  }

  /** Rewinds, and reads the first block. */
  async identify(): Promise<Identity> {
    const drive = await this.drive();
    this.position = null;
    await drive.rewind();
    this.needsRewind = false;
    try {
      const result = await drive.read(this.buffer);
      if (result === 'end-of-data') return 'blank';
      const label = result === 'file-mark' ? null : decodeLabel(this.buffer.subarray(0, result));
      return label?.type === 'volume' ? label : 'foreign';
    } catch (e) {
      if (isTapeError(e, 'medium')) return 'unreadable';
      throw e;
    }
  }

  /** Rewinds, and proves that `cartridge` is in the drive. @throws absent, WrongCartridge */
  async verify(cartridge: Cartridge): Promise<VolumeLabel> {
    const found = await this.identify();
    if (typeof found !== 'string' && found.cartridge === cartridge.id) return found;
    if (found === 'unreadable' && cartridge.id !== null && await this.hasFirstHeader(cartridge)) {
      // A scan could not identify it, so it must not receive more.
      cartridge.problem ??= identityText(found);
      const { id, name } = cartridge;
      return { type: 'volume', cartridge: id, file: 0, name, pool: this.ctx.config.pool };
    }
    if (found === 'unreadable' && this.changer !== null) {
      throw new WrongCartridge(`cartridge ${cartridge.name} ${identityText(found)}; clean the ` +
        'drive, and check that this is the right cartridge');
    }
    const isRelabelled = typeof found !== 'string' && found.name === cartridge.name;
    const text = isRelabelled ? 'was labelled again' : identityText(found);
    if (this.changer === null) throw this.absent(cartridge.name, `has one that ${text}`);
    throw new WrongCartridge(`wrong cartridge: the one with barcode ${cartridge.name} ${text}; ` +
      (isRelabelled ? `the index may be stale, so ${RUN_SCAN}` : 'insert the right one, or run ' +
        `scoutfs tape forget --force ${cartridge.name} if it is lost`));
  }

  /**
   * Reads the label in a file of the loaded cartridge, and stops directly after that block.
   * @returns null if this is the right cartridge, but the label is not there
   * @throws absent, WrongCartridge; medium only after a rewind has shown that the drive can read
   */
  async seekLabel(cartridge: Cartridge, file: number): Promise<Label | null> {
    const label = await this.tryHint(cartridge, file);
    if (label !== null) return label;
    const volume = await this.verify(cartridge);
    if (file === 0) return volume;
    try {
      await (await this.drive()).spaceFiles(file);
    } catch (e) {
      if (isTapeError(e, 'end-of-data')) return null;
      throw e;
    }
    return this.readLabel(cartridge, file);
  }

  /** The label in the first `length` bytes of the buffer, if it belongs at this place. */
  labelIn(length: number, cartridge: Cartridge, file: number): Label | null {
    const label = decodeLabel(this.buffer.subarray(0, length));
    return label?.cartridge === cartridge.id && label.file === file ? label : null;
  }

  private async readLabel(cartridge: Cartridge, file: number): Promise<Label | null> {
    const result = await (await this.drive()).read(this.buffer);
    return typeof result === 'number' ? this.labelIn(result, cartridge, file) : null;
  }

  /** Identifies a cartridge whose volume label is unreadable, and rewinds. */
  private async hasFirstHeader(cartridge: Cartridge): Promise<boolean> {
    const drive = await this.drive();
    await drive.rewind();
    const label = await drive.spaceFiles(1).then(() => this.readLabel(cartridge, 1))
      .catch((e: unknown) => { if (e instanceof TapeError) return null; throw e; });
    await drive.rewind();
    return label !== null;
  }

  private async tryHint(cartridge: Cartridge, file: number): Promise<Label | null> {
    const drive = await this.drive();
    const { position } = this;
    this.position = null;
    const { file: at, block } =
      position?.cartridge === cartridge.id ? { ...position, block: 0 } : await drive.status();
    if (this.needsRewind || at === null || file === 0) return null;
    try {
      if (at < file) {
        await drive.spaceFiles(file - at);
      } else if (at > file || block !== 0) {
        await drive.spaceFiles(file - at - 1);
        await drive.spaceFiles(1);
      }
      return await this.readLabel(cartridge, file);
    } catch (e) {
      // A lasting error occurs again after the rewind.
      if (e instanceof TapeError) return null;
      throw e;
    }
  }

  protected async isLabelled(name: string): Promise<boolean> {
    const found = await this.hasMedium() ? await this.identify() : 'blank';
    return typeof found !== 'string' && found.name === name;
  }
}

/** Prefers a healthy drive, then one without a long job, with the cartridge, idle, not writing. */
function chooseDrive(ctx: TapeContext, cartridge?: string, spared?: string): DriveConfig {
  const cost = ({ index }: DriveConfig): string => {
    const d = readDrive(ctx, index);
    return [isSuspended(ctx, d), d.activity === 'job' || d.activity === 'calibrating',
      d.cartridge !== cartridge, d.activity !== 'idle', d.cartridge === spared, d.isFilling]
      .map(Number).join('');
  };
  return requireDrives(ctx).reduce((best, drive) => cost(drive) < cost(best) ? drive : best);
}

/**
 * Runs a job with exclusive use of one drive. The other drives continue until `takePool`.
 * @param purpose shown to processes that wait
 * @param cartridge the first one that the job needs
 * @param spared a cartridge that should stay loaded, if another drive is idle
 */
export async function withLibrary<T>(ctx: TapeContext, purpose: string,
  action: (library: Library) => Promise<T>, cartridge?: string, spared?: string): Promise<T> {
  const access = new Access(ctx, chooseDrive(ctx, cartridge, spared), purpose);
  let library: Library | undefined;
  try {
    if (!await access.acquire('job')) throw driveInUse(ctx, access.drive);
    library = new Library(ctx, access, 'job');
    return await action(library);
  } catch (e) {
    if (isTapeError(e, 'device') && e.fault !== 'cartridge') library?.noteFault(e);
    throw e;
  } finally {
    try {
      if (access.hasPool && mustUnloadWhenIdle(ctx, access.drive)) {
        await library?.close();
        await access.share().then(() => library?.tryUnload(), () => undefined);
      }
      await library?.finish();
    } finally {
      access.release();
    }
  }
}
