/**
 * Gets cartridges into and out of one drive, and publishes the drive's state.
 *
 * Invariants
 *   - a move and the inventory that it relies on happen under the changer's lock
 *   - a cartridge leaves a drive only under that drive's lock, and never a drive of another pool
 *   - a device is open only under the lock of its serial number, whatever its `drive_index`
 *   - a busy library is no fault of a cartridge or a drive
 *   - `load` can give up its share of the pool meanwhile, so callers read the state after it
 */
import { join } from 'node:path';
import type { DriveStatus, Inventory, Slot, TapeChanger, TapeDrive } from '../env/tape.js';
import { ChangerBusy, DriveBusy, READY_TIMEOUT_MS, TapeError } from '../env/tape.js';
import type { Access } from './access.js';
import type { TapeContext } from './context.js';
import type { DriveRecord } from './drives.js';
import { drivePath, localDrives, poolDrives, publishDrive, readDrive } from './drives.js';
import {
  CartridgeBusy, Failure, MoveFailed, MoveTimedOut, Rejected, Stranded, unlessTapeError,
} from './errors.js';
import type { Lock } from './files.js';
import { holderOf, makeDirectory, pollMs, withLock } from './files.js';

const READY_POLL_MS = 1000;
/** After a load, a drive may report no cartridge for this long. */
const EMPTY_MS_MAX = 10_000;
/** A drive that is not ready after this long is taken to be calibrating. */
const LOAD_MS_MAX = 60_000;
/** A labelled cartridge has been calibrated. After this long it is unloaded, if that works. */
const LABELLED_READY_MS_MAX = 10 * 60_000;
/** A killed process keeps the device until its last command has ended. */
const BUSY_MS_MAX = 5 * 60_000;
const CHANGER_WAIT_MS = 30 * 60_000;
/** Cleaning a drive, or the scan after a door was closed, takes some minutes. */
const CHANGER_BUSY_MS_MAX = 10 * 60_000;
const CHANGER_RETRY_MS = 5000;
const PROGRESS_INTERVAL_MS = 10_000;
const REJECTIONS_KEPT = 100;
const CHECK_NUMBER = 'check that drive and drive_index name the same drive';

export const isCleaning = (barcode: string): boolean => barcode.startsWith('CLN');

export function changerOf({ config, devices }: TapeContext, drive = config.drives[0]?.index ?? 0):
TapeChanger | null {
  return config.changer === null ? null : devices.changer(config.changer, drive);
}

/** Omits the mail slots in which an exported cartridge waits for the operator. */
function usableSlots(ctx: TapeContext, slots: Slot[]): Slot[] {
  const exported = ctx.index.exported();
  return slots.filter((s) => !s.isMailSlot || !exported.has(s.barcode ?? ''));
}

/** After a move. Some changers do not report the barcode of a loaded cartridge. */
function isInDrive({ drive, slots }: Inventory, name: string): boolean {
  return drive !== null && (drive.barcode ?? name) === name &&
    !slots.some((s) => s.barcode === name);
}

export function notInLibrary(ctx: TapeContext, name: string): Failure {
  return new Failure('absent', `cartridge ${name} is not in the library; insert it${
    ctx.index.exported().has(name) ? ' and run scoutfs tape import' : ''}`);
}

/** The cartridges in the slots and in the drives of this pool. */
export function barcodesOf(ctx: TapeContext, { drives, slots }: Inventory): string[] {
  return [...poolDrives(ctx).map(({ index }) => drives[index]), ...usableSlots(ctx, slots)]
    .flatMap((element) => element?.barcode ?? []);
}

export function calibrationText({ index, cartridge }: DriveRecord): string {
  return `waiting for drive ${index} to become ready with ${cartridge ?? 'its cartridge'}; ` +
    'calibrating a new cartridge takes about two hours at most';
}

/** @throws `Timeout` after `limitMs`; ChangerBusy if that is 0 */
async function retryWhileBusy<T>({ clock }: TapeContext, limitMs: number,
  Timeout: typeof Failure, attempt: () => Promise<T>): Promise<T> {
  const endMs = clock.monotonicMs() + limitMs;
  for (;;) {
    try {
      return await attempt();
    } catch (e) {
      if (!(e instanceof ChangerBusy) || limitMs === 0) throw e;
      if (clock.monotonicMs() >= endMs) throw new Timeout('down', e.message);
    }
    await clock.sleep(CHANGER_RETRY_MS);
  }
}

/**
 * Runs `action` on an inventory that no other process of the pool changes meanwhile. After
 * ChangerBusy it runs again on a new inventory, and other drives can use the robot in between.
 */
export function withInventory<T>(ctx: TapeContext, changer: TapeChanger,
  action: (inventory: Inventory) => T | Promise<T>, busyMsMax = CHANGER_BUSY_MS_MAX): Promise<T> {
  const { config, clock, locks } = ctx;
  const path = join(config.index, 'changer.lock');
  return retryWhileBusy(ctx, busyMsMax, MoveTimedOut, () => withLock({ path,
    resource: 'the changer', purpose: 'move', clock, locks, waitMs: CHANGER_WAIT_MS },
  async () => action(await inventoryOf(ctx, changer))));
}

/**
 * Whether a cartridge is certainly not in the library. It needs no drive and waits for no lock.
 * @returns null if the caller should ask again
 */
export async function isAbsent(ctx: TapeContext, name: string): Promise<boolean | null> {
  const changer = changerOf(ctx);
  if (changer === null || poolDrives(ctx).some((d) => d.cartridge === name)) return false;
  const held: Lock[] = [];
  try {
    // One client asks at a time. Only the second inventory excludes moves, which hide a cartridge.
    for (const file of ['inventory.lock', 'changer.lock']) {
      const lock = ctx.locks.take(join(ctx.config.index, file));
      if (lock === null) return null;
      held.push(lock);
      const found = await changer.inventory().catch(unlessTapeError);
      if (found instanceof TapeError || barcodesOf(ctx, found).includes(name) ||
        found.drives.some((d) => d !== null && (d.barcode ?? name) === name)) return false;
    }
    return true;
  } finally {
    for (const lock of held) lock.release();
  }
}

/** A changer that does not respond is not a fault of the drive. */
export function inventoryOf(ctx: TapeContext, changer: TapeChanger): Promise<Inventory> {
  const inventory = retryWhileBusy(ctx, CHANGER_BUSY_MS_MAX, Failure, () => changer.inventory());
  return inventory.catch((e: unknown) => {
    throw new Failure('down', unlessTapeError(e).message);
  });
}

/** Moves the cartridge of the changer's drive to a slot. @returns the error of the move */
function putAway(ctx: TapeContext, changer: TapeChanger, busyMsMax?: number):
Promise<TapeError | null> {
  return withInventory(ctx, changer, ({ drive, slots }) => {
    if (drive === null) return null;
    const empty = slots.filter((s) => !s.isFull);
    const storage = empty.filter((s) => !s.isMailSlot);
    const home = storage.find((s) => s.slot === drive.sourceSlot) ?? storage[0] ?? empty[0];
    if (home === undefined) {
      throw new Failure('down', 'no empty slot for the cartridge in the drive; free a slot');
    }
    return changer.unload(home.slot).then(() => null);
  }, busyMsMax).catch(unlessTapeError);
}

interface OpenDevice {
  drive: TapeDrive;
  close: () => Promise<void>;
}

/**
 * st refuses a second open only on the same host. Another host with a wrong `drive_index` could
 * rewind the tape during a write, which would then overwrite the whole cartridge.
 */
async function openDevice(ctx: TapeContext, path: string): Promise<OpenDevice> {
  const serial = await ctx.devices.serialOf?.(path) ?? null;
  let lock: Lock | null = null;
  if (serial !== null) {
    const lockPath = join(ctx.config.index, 'drives', `serial-${encodeURIComponent(serial)}.lock`);
    lock = ctx.locks.take(lockPath);
    if (lock === null) {
      throw new DriveBusy(`${path} (serial number ${serial}) is in use by ${holderOf(lockPath)}; ` +
        `on all hosts, ${CHECK_NUMBER}`);
    }
  }
  try {
    lock?.describe(path, ctx.clock);
    const drive = await ctx.devices.openDrive(path);
    return { drive, close: () => drive.close().finally(() => lock?.release()) };
  } catch (e) {
    lock?.release();
    throw e;
  }
}

async function ejectFrom(ctx: TapeContext, path: string): Promise<void> {
  const { drive, close } = await openDevice(ctx, path);
  try {
    if ((await drive.status()).hasMedium) await drive.eject();
  } finally {
    await close();
  }
}

/** Returns a cartridge from another drive to a slot. @throws absent, CartridgeBusy, Stranded */
export async function retrieve(ctx: TapeContext, name: string, index: number): Promise<void> {
  const where = `cartridge ${name} is in drive ${index}`;
  const changer = changerOf(ctx, index);
  if (changer === null || !poolDrives(ctx).some((d) => d.index === index)) {
    throw new Failure('absent', `${where}, which is not in the configuration; unload it`);
  }
  const lock = ctx.locks.take(drivePath(ctx, index, 'lock'));
  if (lock === null) throw new CartridgeBusy(name);
  try {
    const { drive } = await inventoryOf(ctx, changer);
    if (drive === null || (drive.barcode ?? name) !== name) return;
    const record = { ...readDrive(ctx, index), activity: 'idle', position: null } as const;
    publishDrive(ctx, { ...record, cartridge: name });
    const local = localDrives(ctx).find((d) => d.index === index);
    if (local !== undefined) await ejectFrom(ctx, local.path).catch(unlessTapeError);
    // Many libraries eject by themselves.
    const error = await putAway(ctx, changer);
    if (error !== null) {
      const message = `${where}, last used by ${record.host ?? 'another host'}, and cannot be ` +
        `unloaded (${error.message}); eject it with mt offline or at the library's panel`;
      throw local === undefined ? new Stranded(message) : new Failure('absent', message);
    }
    publishDrive(ctx, { ...record, cartridge: null, isFilling: false });
  } finally {
    lock.release();
  }
}

export abstract class Loader {
  readonly changer: TapeChanger | null;
  readonly path: string;
  readonly record: DriveRecord;
  /** The cartridge that `load` has made ready, until the device is closed. */
  loaded: string | null = null;
  /** A hint like the driver's file number, but valid for all hosts. */
  position: DriveRecord['position'];
  /** The driver can keep the state of the previous cartridge until a rewind. */
  protected needsRewind = false;
  private opened: OpenDevice | null = null;
  /** Keeps a second drive from giving up its cartridge for the same one. */
  private reservation: Lock | null = null;
  private progressMs = -Infinity;

  constructor(readonly ctx: TapeContext, readonly access: Access,
    activity: DriveRecord['activity']) {
    this.changer = changerOf(ctx, access.drive.index);
    this.path = access.drive.path;
    this.record = readDrive(ctx, access.drive.index);
    this.position = this.record.position;
    this.publish({ host: ctx.hostname, activity, isWaiting: false, position: null });
  }

  publish(changes: Partial<DriveRecord>): void {
    const before = JSON.stringify(this.record);
    Object.assign(this.record, changes);
    if (JSON.stringify(this.record) !== before) publishDrive(this.ctx, this.record);
  }

  /** Shows waiting clients that the drive is not hung. */
  noteProgress(): void {
    const nowMs = this.ctx.clock.monotonicMs();
    if (this.record.activity === 'job' || nowMs - this.progressMs < PROGRESS_INTERVAL_MS) return;
    this.progressMs = nowMs;
    this.publish({ progress: this.record.progress + 1 });
  }

  noteFault({ message }: Error): void {
    this.publish({ fault: { message, sec: this.ctx.clock.now().sec } });
  }

  noteRejected(cartridge: string, message: string): void {
    this.publish({ rejected: [...this.record.rejected.filter((r) => r.cartridge !== cartridge),
      { cartridge, message, sec: this.ctx.clock.now().sec }].slice(-REJECTIONS_KEPT) });
  }

  /** Reading TapeAlert flags clears them, so they are kept until a load shows none. */
  async noteHealth(isAfterLoad = false): Promise<void> {
    const health = await this.opened?.drive.health().catch(unlessTapeError);
    if (health === undefined || health instanceof TapeError) return;
    const kept = isAfterLoad ? health : this.record;
    this.publish({ serial: health.serial, needsCleaning: health.needsCleaning || kept.needsCleaning,
      alerts: [...new Set([...kept.alerts, ...health.alerts])] });
  }

  async drive(): Promise<TapeDrive> {
    const { clock, config } = this.ctx;
    const startMs = clock.monotonicMs();
    for (;;) {
      try {
        return (this.opened ??= await openDevice(this.ctx, this.path)).drive;
      } catch (e) {
        const waitedMs = clock.monotonicMs() - startMs;
        if (!(e instanceof DriveBusy) || waitedMs >= Math.min(BUSY_MS_MAX, config.waitMs)) throw e;
        await clock.sleep(pollMs(waitedMs));
      }
    }
  }

  /** Errors do not matter here: whatever counts has been flushed. */
  async close(): Promise<void> {
    const { opened } = this;
    this.opened = this.loaded = null;
    await opened?.close().catch(unlessTapeError);
  }

  /** Ends the use of the drive. The caller then releases its access. */
  async finish(): Promise<void> {
    this.reservation?.release();
    await this.noteHealth().finally(() => this.close());
    this.publish({ activity: 'idle', position: this.position });
  }

  async hasMedium(): Promise<boolean> {
    return (await (await this.drive()).status()).hasMedium;
  }

  /**
   * Gets the cartridge with this barcode into the drive, if there is a changer.
   * @throws absent, including CartridgeBusy, Stranded and Rejected
   */
  async load(name: string): Promise<void> {
    if (this.loaded === name) return;
    if (this.changer === null) {
      if (await this.waitUntilReady(0) !== null && !await this.hasMedium()) {
        throw this.absent(name, 'is empty');
      }
      this.noteCartridge(name);
    } else {
      this.reserve(name);
      try {
        while (!await this.tryLoad(this.changer, name)) continue;
      } catch (e) {
        this.reservation?.release();
        throw e;
      }
    }
    this.loaded = name;
    this.ctx.index.clearExported(name);
    this.publish({ rejected: this.record.rejected.filter((r) => r.cartridge !== name) });
  }

  /** Returns the cartridge in the drive, if any, to a slot. */
  async unload(): Promise<void> {
    if (this.changer === null) return;
    await this.empty(this.changer);
    this.reservation?.release();
    this.noteCartridge(null);
  }

  /** For the benefit of other drives, so a failure is only published. */
  async tryUnload(): Promise<void> {
    await this.unload().catch((e: unknown) => {
      if (!(e instanceof Failure)) this.noteFault(unlessTapeError(e));
    });
  }

  /** For changers that do not report the barcode of a loaded cartridge. */
  protected abstract isLabelled(name: string): Promise<boolean>;

  protected absent(name: string, driveText: string): Failure {
    return new Failure('absent',
      `cartridge ${name} is needed, but ${this.path} ${driveText}; insert ${name}`);
  }

  private reserve(name: string): void {
    const dir = join(this.ctx.config.index, 'reserved');
    makeDirectory(dir);
    this.reservation?.release();
    this.reservation = this.ctx.locks.take(join(dir, name));
    if (this.reservation === null) throw new CartridgeBusy(name);
  }

  private noteCartridge(cartridge: string | null): void {
    if (cartridge !== this.record.cartridge) this.publish({ cartridge, isFilling: false });
  }

  /** The wait is limited, because nobody else removes a cleaning cartridge loaded by hand. */
  private async inventoryAfterCleaning(changer: TapeChanger): Promise<Inventory> {
    const { clock } = this.ctx;
    const endMs = clock.monotonicMs() + CHANGER_BUSY_MS_MAX;
    for (;;) {
      const found = await inventoryOf(this.ctx, changer);
      if (!isCleaning(found.drive?.barcode ?? '') || clock.monotonicMs() >= endMs) return found;

      this.noteProgress();
      await clock.sleep(CHANGER_RETRY_MS);
    }
  }

  /** @returns false if the inventory has to be read again */
  private async tryLoad(changer: TapeChanger, name: string): Promise<boolean> {
    let inventory = await this.inventoryAfterCleaning(changer);
    // A cartridge in the robot's gripper is not listed.
    if (!barcodesOf(this.ctx, inventory).includes(name)) {
      inventory = await withInventory(this.ctx, changer, (settled) => settled);
    }
    const { drive, drives, slots } = inventory;
    if (drive?.barcode !== null) this.noteCartridge(drive?.barcode ?? null);
    let isHere = drive?.barcode === name;
    if (!isHere && !usableSlots(this.ctx, slots).some((s) => s.barcode === name)) {
      const other = drives.findIndex((d, i) => d !== null &&
        (d.barcode ?? readDrive(this.ctx, i).cartridge) === name && i !== this.record.index);
      isHere = drive?.barcode === null && await this.isLabelled(name);
      if (!isHere && other < 0) throw notInLibrary(this.ctx, name);
      if (!isHere) await retrieve(this.ctx, name, other);
    }
    if (drive !== null) {
      const status = await this.probe();
      const isLoading = !(status instanceof TapeError || status.hasMedium || status.isEmpty);
      if (isLoading && await this.waitUntilReady(0) === null) return false;
      this.noteCartridge(name);
      if (isHere && !(status instanceof TapeError) && status.hasMedium) return true;
      await this.empty(changer);
    } else if (await this.hasMedium()) {
      // The numbers of st devices can change at boot, and `label` would write to the other drive.
      throw new TapeError('device', `${this.path} has a cartridge, but the changer reports an ` +
        `empty drive; ${CHECK_NUMBER}`, 'drive');
    }
    await this.insert(changer, name);
    return true;
  }

  private async insert(changer: TapeChanger, name: string): Promise<void> {
    this.noteCartridge(name);
    await this.close();
    [this.needsRewind, this.position] = [true, null];
    let cause = await this.moveToDrive(changer, name);
    this.noteProgress();
    cause ??= await this.waitUntilReady(EMPTY_MS_MAX);
    await this.noteHealth(cause === null);
    if (cause === null) return;
    await this.unload();
    // If the empty drive does not open either, the cartridge is not the cause.
    await this.hasMedium();
    const message = `${this.path} cannot load cartridge ${name} (${cause}); inspect the ` +
      `cartridge, and ${CHECK_NUMBER}`;
    this.noteRejected(name, message);
    throw new Rejected(message);
  }

  /**
   * @returns the changer's error if the move has failed with the cartridge in the drive
   * @throws if the cartridge has not reached the drive
   */
  private async moveToDrive(changer: TapeChanger, name: string): Promise<string | null> {
    const { ctx } = this;
    const error = await withInventory(ctx, changer, async (inventory) => {
      this.noteProgress();
      if (isInDrive(inventory, name)) return;
      // A library starts its cleaning as soon as the drive is empty.
      if (inventory.drive !== null) {
        throw new ChangerBusy(`${this.path} holds another cartridge; check the library's panel`);
      }

      const slot = usableSlots(ctx, inventory.slots).find((s) => s.barcode === name)?.slot;
      if (slot === undefined) throw notInLibrary(ctx, name);
      await changer.load(slot);
    }).then(() => null, (e: unknown) => {
      if (e instanceof Failure) this.noteCartridge(null);
      return unlessTapeError(e);
    });
    if (error === null) return null;
    if (await withInventory(ctx, changer, (after) => isInDrive(after, name))) return error.message;

    this.noteCartridge(null);
    // Only this slot or this drive may be affected, so the request tries others.
    throw new MoveFailed(`the library cannot move cartridge ${name} to ${this.path} ` +
      `(${error.message}); check the library's panel`);
  }

  private async empty(changer: TapeChanger): Promise<void> {
    const status = await this.probe();
    this.position = null;
    if (!(status instanceof TapeError) && status.hasMedium) {
      await this.noteHealth();
      await (await this.drive()).eject();
    }
    await this.close();
    const error = await putAway(this.ctx, changer);
    if (error !== null) throw status instanceof TapeError ? status : error;
    this.noteProgress();
  }

  /** A cartridge that the drive rejects can make the open fail. */
  private probe(): Promise<DriveStatus | TapeError> {
    return this.drive().then((drive) => drive.status()).catch((e: unknown) => {
      if (e instanceof DriveBusy) throw e;
      return unlessTapeError(e);
    });
  }

  /** @returns null, or why the drive does not become ready */
  private async waitUntilReady(emptyMsMax: number): Promise<string | null> {
    const { access, changer, ctx, record } = this;
    const [startMs, { activity }] = [ctx.clock.monotonicMs(), record];
    let unloadAfterMs = LABELLED_READY_MS_MAX;
    for (;;) {
      const waitedMs = ctx.clock.monotonicMs() - startMs;
      const cause = await this.readiness(waitedMs, emptyMsMax);
      if (cause !== null) await this.close();
      const mayUnload = cause === undefined && changer !== null && waitedMs >= unloadAfterMs;
      if (mayUnload) unloadAfterMs = Infinity;
      const isUnloaded = mayUnload &&
        ctx.index.find()?.cartridges.some((c) => c.name === record.cartridge) === true &&
        await putAway(ctx, changer, 0) === null;
      if (cause !== undefined || isUnloaded) {
        if (record.activity === 'calibrating' && !access.isExclusive) await access.share();
        this.publish({ activity });
        return cause === undefined ? 'not ready after 10 minutes' : cause;
      }
      if (waitedMs >= LOAD_MS_MAX && record.activity !== 'calibrating') {
        this.publish({ activity: 'calibrating' });
        ctx.notify(calibrationText(record));
        // A process that waited for this share would keep all other drives stopped.
        if (!access.isExclusive) access.leavePool();
      }
      this.noteProgress();
      await ctx.clock.sleep(waitedMs < LOAD_MS_MAX ? READY_POLL_MS : PROGRESS_INTERVAL_MS);
    }
  }

  /** @returns like `waitUntilReady`; undefined if the drive may still become ready */
  private async readiness(waitedMs: number, emptyMsMax: number):
  Promise<string | null | undefined> {
    const status = await this.probe();
    if (status instanceof TapeError) return waitedMs < emptyMsMax ? undefined : status.message;
    if (status.hasMedium) return null;
    const { fault, alerts } = await (await this.drive()).health();
    const report = `the drive reports: ${alerts.join(', ')}`;
    if (fault === 'drive') throw new TapeError('device', `${this.path}: ${report}`, fault);
    if (fault === 'cartridge') return report;
    if (status.isEmpty && waitedMs >= emptyMsMax) return 'the drive stays empty';
    return waitedMs < READY_TIMEOUT_MS ? undefined : 'not ready after 3 hours';
  }
}
