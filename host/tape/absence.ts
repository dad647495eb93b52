/**
 * Finds the cartridges that have left the library without an `export`. The archive manager releases
 * no data to a copy on one of them.
 *
 * Invariants
 *   - a cartridge counts as absent only under the changer's lock, because a move hides it
 *   - the last inventory applies on a host without a drive, and while the changer is busy or has
 *     failed. Writers would otherwise run out of space.
 *   - the mark of an export ends once the cartridge is back in the library
 */
import { isDeepStrictEqual } from 'node:util';
import type { Inventory, TapeChanger } from '../env/tape.js';
import { TapeError } from '../env/tape.js';
import type { TapeContext } from './context.js';
import { localDrives, poolDrives } from './drives.js';
import { unlessTapeError } from './errors.js';
import { barcodesOf, changerOf, withInventory } from './loader.js';

/** Some changers do not report the barcode of a loaded cartridge. */
function presentIn(ctx: TapeContext, inventory: Inventory): Set<string> {
  const unnamed = poolDrives(ctx).filter(({ index }) => inventory.drives[index]?.barcode === null);
  const loaded = inventory.drives.flatMap((drive) => drive?.barcode ?? []);
  return new Set([...barcodesOf(ctx, inventory), ...loaded,
    ...unnamed.flatMap(({ cartridge }) => cartridge ?? [])]);
}

function compare(ctx: TapeContext, inventory: Inventory): { absent: string[]; returned: string[] } {
  const present = presentIn(ctx, inventory);
  const exported = ctx.index.exported();
  const names = ctx.index.load().cartridges.map(({ name }) => name);
  return {
    absent: names.filter((name) => !present.has(name) && !exported.has(name)),
    returned: names.filter((name) => present.has(name) && exported.has(name)),
  };
}

/** Brings the index up to date. @param seen an inventory that was taken without the lock */
export async function noteAbsences(ctx: TapeContext, changer: TapeChanger, seen: Inventory):
Promise<void> {
  const suspected = compare(ctx, seen);
  const isKnown = isDeepStrictEqual(suspected.absent, ctx.index.absent());
  if (isKnown && suspected.returned.length === 0) return;

  await withInventory(ctx, changer, (inventory) => {
    const { absent, returned } = compare(ctx, inventory);
    for (const name of returned) ctx.index.clearExported(name);
    ctx.index.noteAbsent(absent);
  });
}

export async function absentCartridges(ctx: TapeContext): Promise<string[]> {
  const changer = changerOf(ctx);
  if (changer === null) return [];

  if (localDrives(ctx).length > 0) {
    const seen = await changer.inventory().catch(unlessTapeError);
    if (!(seen instanceof TapeError)) await noteAbsences(ctx, changer, seen);
  }

  const exported = ctx.index.exported();
  return ctx.index.absent().filter((name) => !exported.has(name));
}
