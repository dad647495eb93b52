/**
 * The drive and its optional changer, for a process that holds the drive lock.
 *
 * Invariant: barcodes and the driver's file number are hints. Only a label that this process has
 * read proves which cartridge is loaded and where the tape is. A correct hint saves a rewind.
 */
import { join } from 'node:path';
import type { Clock } from '../env/clock.js';
import type { Random } from '../env/random.js';
import type { Inventory, TapeChanger, TapeDevices, TapeDrive } from '../env/tape.js';
import { TAPE_BLOCK_BYTES, TapeError } from '../env/tape.js';
import type { TapeConfig } from './config.js';
import { Failure, WrongCartridge, isTapeError } from './errors.js';
import { withLock } from './files.js';
import type { Label, VolumeLabel } from './format.js';
import { decodeLabel } from './format.js';
import type { Cartridge, ObjectIndex } from './object_index.js';

/** A drive calibrates a cartridge for minutes before it is ready. */
const READY_WAIT_MS = 10 * 60_000;
const READY_POLL_MS = 1000;

export interface TapeContext {
  config: TapeConfig;
  index: ObjectIndex;
  devices: TapeDevices;
  clock: Clock;
  random: Random;
}

/** What is at the beginning of a cartridge. */
export type Identity = VolumeLabel | 'blank' | 'foreign' | 'unreadable';

export function identityText(found: Identity): string {
  if (found === 'blank') return 'is blank';
  if (found === 'foreign') return 'holds data without a scoutfs label';
  if (found === 'unreadable') return 'has an unreadable first block';
  return `is labelled ${found.name} of pool ${found.pool}`;
}

export function barcodesOf({ drive, slots }: Inventory): string[] {
  return [drive, ...slots].flatMap((element) => element?.barcode ?? []);
}

export function changerOf({ config, devices }: TapeContext): TapeChanger | null {
  return config.changer === null ? null : devices.changer(config.changer, config.driveIndex);
}

export class Library {
  readonly buffer = Buffer.allocUnsafe(TAPE_BLOCK_BYTES);
  readonly changer: TapeChanger | null;
  private opened: TapeDrive | null = null;
  /** The driver can keep the state of the previous cartridge until a rewind. */
  private needsRewind = false;

  constructor(readonly ctx: TapeContext) {
    this.changer = changerOf(ctx);
  }

  async drive(): Promise<TapeDrive> {
    return this.opened ??= await this.ctx.devices.openDrive(this.ctx.config.drive);
  }

  async close(): Promise<void> {
    const { opened } = this;
    this.opened = null;
    await opened?.close();
  }

  /** Gets the cartridge with this barcode into the drive, if there is a changer. @throws absent */
  async load(name: string): Promise<void> {
    if (this.changer === null) {
      if (!await this.hasMedium()) throw this.absent(name, 'is empty');
      return;
    }
    const inventory = await this.changer.inventory();
    let slot = inventory.slots.find((s) => s.barcode === name)?.slot;
    if (inventory.drive !== null) {
      const isWanted = inventory.drive.barcode === name ||
        (slot === undefined && inventory.drive.barcode === null && await this.isLabelled(name));
      if (isWanted && await this.hasMedium()) return;
      if (isWanted) slot = await this.unload(this.changer, inventory);
      else if (slot !== undefined) await this.unload(this.changer, inventory);
    }
    if (slot === undefined) {
      throw new Failure('absent', `cartridge ${name} is not in the library; insert it`);
    }
    // The numbers of st devices can change at boot, and `label` would write to the other drive.
    if (inventory.drive === null && await this.hasMedium()) {
      throw new Failure('down', `${this.ctx.config.drive} has a cartridge, but the changer ` +
        'reports an empty drive; check that drive and drive_index name the same drive');
    }
    await this.close();
    await this.changer.load(slot);
    this.needsRewind = true;
    await this.waitUntilReady(name);
  }

  async hasMedium(): Promise<boolean> {
    return (await (await this.drive()).status()).hasMedium;
  }

  /** Rewinds, and reads the first block. */
  async identify(): Promise<Identity> {
    const drive = await this.drive();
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
      `insert the right one, or run scoutfs tape forget ${cartridge.name} if it is lost`);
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
    const { file: at, block } = await drive.status();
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

  /** For changers that do not report the barcode of a loaded cartridge. */
  private async isLabelled(name: string): Promise<boolean> {
    const found = await this.hasMedium() ? await this.identify() : 'blank';
    return typeof found !== 'string' && found.name === name;
  }

  /** @returns the slot */
  private async unload(changer: TapeChanger, { drive, slots }: Inventory): Promise<number> {
    const empty = slots.filter((s) => !s.isFull);
    const home = empty.find((s) => s.slot === drive?.sourceSlot) ?? empty[0];
    if (home === undefined) {
      throw new Failure('down', 'no empty slot for the cartridge in the drive; free a slot');
    }
    if (await this.hasMedium()) await (await this.drive()).eject();
    await this.close();
    await changer.unload(home.slot);
    return home.slot;
  }

  private async waitUntilReady(name: string): Promise<void> {
    const { clock, config } = this.ctx;
    const deadlineMs = clock.monotonicMs() + Math.min(READY_WAIT_MS, config.waitMs);
    while (!await this.hasMedium()) {
      await this.close();
      if (clock.monotonicMs() >= deadlineMs) {
        throw new Failure('down', `${config.drive} is not ready after loading ${name}; check ` +
          'that drive and drive_index name the same drive');
      }
      await clock.sleep(READY_POLL_MS);
    }
  }

  private absent(name: string, driveText: string): Failure {
    return new Failure('absent',
      `cartridge ${name} is needed, but ${this.ctx.config.drive} ${driveText}; insert ${name}`);
  }
}

/** Runs `action` with exclusive use of the drive. @param purpose shown to processes that wait */
export function withLibrary<T>(ctx: TapeContext, purpose: string,
  action: (library: Library) => Promise<T>): Promise<T> {
  const { config, clock } = ctx;
  return withLock({ path: join(config.index, 'drive.lock'), resource: `the drive ${config.drive}`,
    purpose, clock, waitMs: config.waitMs }, async () => {
    const library = new Library(ctx);
    try {
      return await action(library);
    } finally {
      // Whatever counts was flushed by a file mark.
      await library.close().catch(() => undefined);
    }
  });
}
