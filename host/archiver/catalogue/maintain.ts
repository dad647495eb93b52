/**
 * Keeps the same, intact catalogue on every target, and deletes the parts that have expired.
 *
 * Invariants
 *   - only parts that the volume wrote or adopted are copied or deleted
 *   - a part is deleted only if a later base has been complete for `keep`
 *   - a copy is written under a new key, because an earlier attempt may have used any other
 *   - if a part of the current chain is lost on all targets, the chain is dropped: releases stop
 *     until a new base is complete
 */
import { asScoutfsError } from '../../observe/errors.js';
import { nowMs } from '../stored.js';
import type { Target } from '../targets/target.js';
import { failureOf } from '../targets/target.js';
import { PART_PREFIX, Part, parsePartKey, partKey } from './part.js';
import type { ListedPart } from './part_store.js';
import { PartStore, readReplica } from './part_store.js';
import type { CatalogueState, StateFiles } from './state.js';
import { NO_CHAIN } from './state.js';
import type { CatalogueDeps } from './writer.js';
import { putPart } from './writer.js';

export interface MaintainOptions {
  /** Null keeps all parts. */
  keepMs: number | null;
  /** Read every part on every target, instead of trusting the listings. */
  verify?: boolean;
}

export interface Maintained {
  /** Objects copied to a target that lacked them or had them corrupt. */
  filled: number;
  corrupt: number;
  pruned: number;
  /** Parts that no target has intact. */
  lost: string[];
  /** Parts that this volume does not know. They are never deleted. */
  unknown: string[];
  errors: string[];
}

class Maintenance {
  readonly result: Maintained =
    { filled: 0, corrupt: 0, pruned: 0, lost: [], unknown: [], errors: [] };
  /** Targets that have failed in this pass and are left alone until the next. */
  private readonly failing = new Set<Target>();

  constructor(private readonly d: CatalogueDeps, private readonly files: StateFiles,
    private readonly state: CatalogueState, private readonly store: PartStore) {
    this.result.errors.push(...store.unreachable);
  }

  async run({ keepMs, verify = false }: MaintainOptions): Promise<void> {
    const { files, state, store, result } = this;
    const floor = keepMs === null ? state.floor
      : (await files.coversAt(state, nowMs(this.d.clock) - keepMs))?.base ?? state.floor;
    const onAll = (part: ListedPart): boolean =>
      store.reachable.every((target) => part.replicas.some((r) => r.target === target));
    const kept = store.parts.filter((part) => part.number >= floor);
    for (const part of kept.reverse().filter((each) => verify || !onAll(each))) {
      if (await files.knows(part)) await this.fill(part, verify);
      else result.unknown.push(part.id);
    }
    const isChainIntact = await this.findLost();
    if (!isChainIntact) {
      this.d.log.warn('catalogue: a needed part is lost on all targets; starting a new base');
      await files.update((now) => now.base === state.base ? NO_CHAIN : {});
    }
    // Older parts are the best that is left while the current chain has a gap.
    if (isChainIntact && state.base !== null && floor > state.floor) await this.prune(floor);
  }

  private async fill(part: ListedPart, verify: boolean): Promise<void> {
    const { d, result } = this;
    let good: Part | null = null;
    let isCertain = this.store.unreachable.length === 0;
    const have = new Set<Target>();
    for (const replica of part.replicas) {
      const read: Awaited<ReturnType<typeof readReplica>> = good !== null && !verify ? good
        : await readReplica(replica, d.archiveId, part.id);
      if (read instanceof Part) good = read;
      else result.errors.push(read.message);
      if (read instanceof Part || !read.corrupt) have.add(replica.target);
      else result.corrupt++;
      isCertain &&= read instanceof Part || read.corrupt;
    }
    if (good === null) {
      // An interrupted upload can leave a truncated object, which nothing needs.
      const isNeeded = (await this.files.part(part.number))?.confirmed === true ||
        part.id === this.state.head;
      if (isCertain && isNeeded) result.lost.push(part.id);
      return;
    }
    for (const target of this.store.reachable) {
      if (have.has(target) || this.failing.has(target)) continue;
      const key = partKey(part.id, d.random.bytes(4));
      const error = await putPart(d, target, key, part.id, good.bytes);
      if (error === null) result.filled++;
      else this.fail(target, error);
    }
  }

  /** @returns false if a confirmed part of the current chain is certainly lost */
  private async findLost(): Promise<boolean> {
    const { state, store, result } = this;
    if (state.head === null || store.unreachable.length > 0) return true;
    const listed = new Set(store.parts.map((part) => part.number));
    const first = state.base ?? state.scan?.from ?? state.next;
    const unreadable = new Set(result.lost);
    let isIntact = true;
    for (let number = first; number < state.next; number++) {
      if (listed.has(number) && unreadable.size === 0) continue;
      const entry = await this.files.part(number);
      const id = entry?.ids[0];
      if (id === undefined || !(entry?.confirmed === true || id === state.head)) continue;
      if (store.find(id) === undefined) result.lost.push(id);
      isIntact &&= store.find(id) !== undefined && !unreadable.has(id);
    }
    return isIntact;
  }

  private async prune(floor: number): Promise<void> {
    const { files, store } = this;
    for (const part of store.parts.filter(({ number }) => number < floor)) {
      if (!await files.knows(part)) continue;
      for (const { target, key } of part.replicas) {
        await this.attempt(target, () => target.delete(key));
      }
      this.result.pruned++;
    }
    for (const target of store.reachable) {
      await this.attempt(target, async () => {
        for await (const upload of target.unfinished(PART_PREFIX)) {
          const name = parsePartKey(upload.key);
          if (name !== null && name.number < floor && await files.knows(name)) {
            await target.abort(upload);
          }
        }
      });
    }
    // The entries are needed until every target has deleted its objects.
    if (store.unreachable.length > 0 || this.failing.size > 0) return;
    await files.update((state) => ({ floor: Math.max(state.floor, floor) }));
    for (let number = this.state.floor; number < floor; number++) await files.removePart(number);
  }

  private async attempt(target: Target, action: () => Promise<void>): Promise<void> {
    try {
      if (!this.failing.has(target)) await action();
    } catch (e) {
      if (failureOf(e) === null) throw e;
      this.fail(target, asScoutfsError(e).message);
    }
  }

  private fail(target: Target, message: string): void {
    this.failing.add(target);
    this.result.errors.push(message);
  }
}

export async function maintain(d: CatalogueDeps, files: StateFiles, o: MaintainOptions):
Promise<Maintained> {
  // In this order every part that the state names as confirmed is in the listing.
  const state = await files.read();
  const pass = new Maintenance(d, files, state, await PartStore.list(d.targets, d.archiveId));
  await pass.run(o);
  await d.volume.sync();
  return pass.result;
}
