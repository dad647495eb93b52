/**
 * Moves cartridges out of and into the library through its mail slots. Neither direction loads a
 * cartridge or needs a valid index.
 *
 * Invariants
 *   - a cartridge is marked as exported before it reaches a mail slot, so no drive takes it back.
 *     The mark has no effect in a storage slot, so both commands can be killed and repeated.
 *   - an import leaves a storage slot for every cartridge that is in a drive
 */
import * as fs from 'node:fs';
import { quote } from '../archiver.js';
import type { Inventory, TapeChanger } from '../env/tape.js';
import type { TapeContext } from './context.js';
import { readDrive } from './drives.js';
import { CartridgeBusy, Failure, unlessTapeError } from './errors.js';
import { isName } from './format.js';
import { withLibrary } from './library.js';
import {
  barcodesOf, changerOf, inventoryOf, isCleaning, retrieve, withInventory,
} from './loader.js';
import { mayLoad } from './scan.js';

const NOT_OURS = 'does not match barcodes in the configuration';

export interface Remark {
  cartridge: string;
  reason: string;
}

interface Exported {
  name: string;
  /** Null if the operator has already taken it. */
  slot: number | null;
}

export interface Imported {
  name: string;
  kind: 'pool' | 'unscanned' | 'unknown' | 'cleaning';
}

async function openChanger(ctx: TapeContext): Promise<[TapeChanger, Inventory]> {
  const changer = changerOf(ctx);
  if (changer === null) {
    throw new Failure('config', `pool ${ctx.config.pool} has no changer; eject cartridges with ` +
      'mt offline, and insert them by hand');
  }
  const inventory = await inventoryOf(ctx, changer);
  fs.mkdirSync(ctx.config.index, { recursive: true, mode: 0o700 });
  return [changer, inventory];
}

function requireMailSlots({ slots }: Inventory): void {
  if (slots.some((s) => s.isMailSlot)) return;
  throw new Failure('config', 'the library has no mail slots; enable them at its panel, or '
    + 'exchange cartridges through a magazine, and export them afterwards');
}

/** Null for a cartridge that belongs to another user of the library. */
function kindOf({ config, index }: TapeContext, name: string): Imported['kind'] | null {
  const known = index.find()?.cartridges.find((c) => c.name === name);
  if (known !== undefined) return known.isScanned ? 'pool' : 'unscanned';
  if (isName(name) && isCleaning(name)) return 'cleaning';
  return mayLoad(config, name) ? 'unknown' : null;
}

/** Continues after a failure. */
async function moveEach<T>(ctx: TapeContext, names: readonly string[],
  move: (name: string, kind: Imported['kind']) => Promise<T>): Promise<[T[], Remark[]]> {
  const [moved, problems]: [T[], Remark[]] = [[], []];
  for (const cartridge of new Set(names)) {
    try {
      const kind = kindOf(ctx, cartridge);
      if (kind === null) throw new Failure('refused', `it ${NOT_OURS}`);
      moved.push(await move(cartridge, kind));
    } catch (e) {
      problems.push({ cartridge, reason: (e instanceof Failure ? e : unlessTapeError(e)).message });
    }
  }
  return [moved, problems];
}

/** @returns the number of the drive if the cartridge has to be unloaded first */
function moveOut(ctx: TapeContext, changer: TapeChanger, name: string): Promise<Exported | number> {
  return withInventory(ctx, changer, async ({ drives, slots }) => {
    const from = slots.find((s) => s.barcode === name);
    const drive =
      drives.findIndex((d, i) => d !== null && (d.barcode ?? readDrive(ctx, i).cartridge) === name);
    if (from === undefined && drive < 0) {
      const isOfPool = ctx.index.find()?.cartridges.some((c) => c.name === name) === true;
      if (!isOfPool && !ctx.index.exported().has(name)) {
        throw new Failure('absent', 'it is not in the library; see scoutfs tape status');
      }
      // It can have left in a magazine.
      ctx.index.noteExported(name);
      return { name, slot: null };
    }
    const to = from?.isMailSlot === true ? from : slots.find((s) => s.isMailSlot && !s.isFull);
    if (to === undefined) {
      throw new Failure('full', 'all mail slots are full; empty them and repeat the export');
    }
    if (from === undefined) return drive;
    ctx.index.noteExported(name);
    if (from !== to) await changer.transfer(from.slot, to.slot);
    return { name, slot: to.slot };
  });
}

async function exportOne(ctx: TapeContext, changer: TapeChanger, name: string): Promise<Exported> {
  const direct = await moveOut(ctx, changer, name);
  if (typeof direct !== 'number') return direct;
  return withLibrary(ctx, `export ${name}`, (library) => library.retrying(async () => {
    const drive = await moveOut(ctx, changer, name);
    if (typeof drive !== 'number') return drive;
    await (drive === library.record.index ? library.unload() : retrieve(ctx, name, drive));
    const result = await moveOut(ctx, changer, name);
    if (typeof result === 'number') throw new CartridgeBusy(name);
    return result;
  }), name);
}

export async function exportCartridges(ctx: TapeContext, names: readonly string[]):
Promise<{ exported: Exported[]; problems: Remark[] }> {
  const [changer, inventory] = await openChanger(ctx);
  if (barcodesOf(ctx, inventory).some((name) => names.includes(name))) requireMailSlots(inventory);
  const [exported, problems] = await moveEach(ctx, names, (name) => exportOne(ctx, changer, name));
  return { exported, problems };
}

function moveIn(ctx: TapeContext, changer: TapeChanger, name: string): Promise<void> {
  return withInventory(ctx, changer, async (inventory) => {
    const { drives, slots } = inventory;
    const from = slots.find((s) => s.isMailSlot && s.barcode === name);
    if (from !== undefined) {
      const empty = slots.filter((s) => !s.isMailSlot && !s.isFull);
      const to = empty.find((s) => !drives.some((d) => d?.sourceSlot === s.slot));
      if (to === undefined || empty.length <= drives.filter((d) => d !== null).length) {
        throw new Failure('full', 'no storage slot is free; export another cartridge first');
      }
      await changer.transfer(from.slot, to.slot);
    } else if (!barcodesOf(ctx, inventory).includes(name)) {
      throw new Failure('absent', 'it is not in a mail slot; insert it and repeat the import');
    }
    ctx.index.clearExported(name);
    ctx.index.clearWaiting(name);
  });
}

/** @param names if empty, all that are in the mail slots and may belong to this pool */
export async function importCartridges(ctx: TapeContext, names: readonly string[]):
Promise<{ imported: Imported[]; ignored: { slot: number; reason: string }[]; problems: Remark[] }> {
  const [changer, inventory] = await openChanger(ctx);
  requireMailSlots(inventory);
  const { slots } = inventory;
  const chosen = [...names];
  const ignored = [];
  for (const { slot, barcode, isFull, isMailSlot } of names.length === 0 ? slots : []) {
    if (!isFull || !isMailSlot) continue;
    if (barcode === null) ignored.push({ slot, reason: 'its cartridge has no readable barcode' });
    else if (kindOf(ctx, barcode) !== null) chosen.push(barcode);
    else ignored.push({ slot, reason: `${quote(barcode)} ${NOT_OURS}` });
  }
  const [imported, problems] = await moveEach(ctx, chosen,
    (name, kind) => moveIn(ctx, changer, name).then(() => ({ name, kind })));
  return { imported, ignored, problems };
}
