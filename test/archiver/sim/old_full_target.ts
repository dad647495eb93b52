/**
 * Deletion on a target that is too full to take a catalogue part.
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
import { ARC, countOf, encodeJson, isOlder } from '../../../host/observe/archive/stored.js';
import { asScoutfsError } from '../../../host/observe/errors.js';
import type { Need, Needs } from '../../../host/archiver/catalogue/needs.js';
import type { Retired } from '../../../host/archiver/state/ledger.js';
import type { Context } from '../../../host/archiver/store/context.js';
import type { Inode, Volume } from '../../../host/archiver/volume/volume.js';
import { ROOT_INO, getJson } from '../../../host/archiver/volume/volume.js';
import { catalogueNeeds } from '../../../host/archiver/reclaim/witness.js';

const UNNEEDED = `${ARC}unneeded`;

async function exists(volume: Volume, path: Buffer): Promise<boolean> {
  await using file = await volume.openPath(path).catch((e: unknown) => {
    if (asScoutfsError(e).errno !== 'ENOTDIR') throw e;
    return null;
  });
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

export class FullTargets {
  /** What the catalogue of each full target needs of the containers in question. */
  private needs: (Needs | null)[] = [];

  private constructor(private readonly ctx: Context, readonly names: readonly string[],
    private readonly elapsedMs: number) {}

  static async find(ctx: Context, elapsedMs: number): Promise<FullTargets> {
    const refusing = await ctx.catalogue.fullTargets();
    const names = ctx.targets.all.filter((target) =>
      refusing.includes(target.name) || target.problem('write')?.kind === 'full');
    return new FullTargets(ctx, names.map((target) => target.name), elapsedMs);
  }

  async readCatalogues(ids: ReadonlySet<bigint>): Promise<void> {
    this.needs = this.names.map(() => null);
    for (const [i, name] of this.names.entries()) {
      this.needs[i] = await catalogueNeeds(this.ctx, ids, name);
    }
  }

  /** For how long both witnesses have agreed that nothing needs a dead container. */
  async ageOf(ledger: Inode, dead: Retired): Promise<'unknown' | 'young' | 'expired'> {
    const { ctx } = this;
    const keepMs = ctx.policy.keepMs ?? Infinity;
    const mark = await getJson(ledger, UNNEEDED);
    if (mark?.['dead'] !== dead.since) return 'unknown';
    return isOlder(countOf(mark['since'], UNNEEDED), ctx.now(), keepMs) &&
      this.elapsedMs - countOf(mark['elapsed'], UNNEEDED) >= keepMs ? 'expired' : 'young';
  }

  /**
   * Asks the second witness about a container without references, and starts or resets `keep`.
   * @param newest what the newest catalogue on any target needs
   * @returns whether nothing needs it
   */
  async judge(ledger: Inode, id: bigint, dead: Retired, newest: Needs): Promise<boolean> {
    const { ctx } = this;
    if (!await this.isUnneeded(id, newest)) {
      await ledger.removeXattr(UNNEEDED);
      return false;
    }
    if (await this.ageOf(ledger, dead) === 'unknown') {
      const { ms } = await ctx.catalogue.tick();
      await ledger.setXattr(UNNEEDED,
        encodeJson({ since: ctx.now(), elapsed: ms, dead: dead.since }));
    }
    return true;
  }

  /** Whether these catalogues need the container only for files that are deleted. */
  async isUnneeded(id: bigint, newest: Needs): Promise<boolean> {
    if (this.needs.includes(null)) return false;
    const needs = [newest, ...this.needs].flatMap((each) => each?.byContainer.get(id) ?? []);
    for (const need of needs) if (!await isDeleted(this.ctx.volume, need)) return false;
    return true;
  }
}
