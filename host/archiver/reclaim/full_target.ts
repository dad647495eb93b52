/**
 * The facts for deletion on a target that is too full to take a catalogue part.
 *
 * Normally a container is deleted `keep` after a part on its target has recorded the `dead` mark.
 * A full target never gets that part. Its last catalogue then stands in, together with a look-up
 * of each file that needs the container there. The look-up is the one from which the missing part
 * would record the deletion, and does not depend on references.
 *
 *   ledger: arc.unneeded   {since,elapsed,dead}   both witnesses have agreed since then
 *
 * Invariants
 *   - only the data of deleted files goes this way. A file that still exists, or has a successor
 *     under its name, keeps what the target's own catalogue has of it.
 *   - `keep` passes, by the clock and by uptime, between two such findings
 */
import type { U64Set } from '../../util/u64_set.js';
import type { Need, Needs } from '../catalogue/needs.js';
import { nullIfErrno } from '../expected_errors.js';
import { ON_LEDGER } from '../state/xattrs.js';
import type { Context } from '../store/context.js';
import type { Volume } from '../volume/volume.js';
import { ROOT_INO } from '../volume/volume.js';
import { catalogueNeeds } from './witness.js';

export const UNNEEDED = ON_LEDGER.unneeded.xattr;

async function exists(volume: Volume, path: Buffer): Promise<boolean> {
  await using file = await volume.openPath(path).catch(nullIfErrno('ENOTDIR'));
  return file !== null;
}

/** Whether the file is gone, and nothing has taken its directory entry or its path. */
async function isDeleted(volume: Volume, { ino, names }: Need): Promise<boolean> {
  await using file = await volume.open(ino);
  if (file !== null) return false;
  for (const { dir, name, path } of names) {
    if (path === null || await exists(volume, Buffer.from(path, 'latin1'))) return false;
    const [moved] = BigInt(dir) === ROOT_INO ? [] : await volume.paths(BigInt(dir));
    if (moved === undefined) continue;
    if (await exists(volume, Buffer.concat([moved, Buffer.from('/'), name]))) return false;
  }
  return true;
}

export class FullTargets implements AsyncDisposable {
  /** What the catalogue of each full target needs of the containers in question. */
  private needs: (Needs | null)[] = [];

  private constructor(private readonly ctx: Context, readonly names: readonly string[]) {}

  static async find(ctx: Context): Promise<FullTargets> {
    const refusing = await ctx.catalogue.fullTargets();
    const names = ctx.targets.all.filter((target) =>
      refusing.includes(target.name) || target.problem('write')?.kind === 'full');
    return new FullTargets(ctx, names.map((target) => target.name));
  }

  /** After a failure, nothing is deleted from them early. */
  async readCatalogues(ids: U64Set): Promise<void> {
    await this[Symbol.asyncDispose]();
    for (const [i, name] of this.names.entries()) {
      this.needs[i] = await catalogueNeeds(this.ctx, ids, name);
    }
  }

  /** Whether these catalogues need the container only for files that are deleted. */
  async isUnneeded(id: bigint, newest: Needs): Promise<boolean> {
    if (this.needs.includes(null)) return false;
    for (const needs of [newest, ...this.needs]) {
      for (const need of await (needs as Needs).of(id)) {
        if (!await isDeleted(this.ctx.volume, need)) return false;
      }
    }
    return true;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    const { needs } = this;
    this.needs = this.names.map(() => null);
    for (const each of needs) await each?.[Symbol.asyncDispose]();
  }
}
