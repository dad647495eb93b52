/**
 * The replicas of the index's tables on the targets, during one pass of `indexer.ts`: checks,
 * stores and deletes them.
 *
 * Invariants
 *   - a table is stored under a new key, warm, and counts only once it is listed and read back
 *   - every write and delete follows a check of the ownership
 *   - a put reads only from scratch space. It holds a transfer slot of its target, and waiting for
 *     a slot of another target would break the pool's lock order.
 *   - a table can have gigabytes, so a stop ends its upload or verification
 *   - a target that has failed gets no further request in the pass, and a full target has no index
 */
import type { Random } from '../../../env/random.js';
import { asScoutfsError } from '../../../observe/errors.js';
import type { Log } from '../../../observe/log.js';
import type { Stop } from '../../stop.js';
import { unlessLocked } from '../../targets/object_lock.js';
import type { Target } from '../../targets/target.js';
import { TargetError, failureOf, unlessMissing } from '../../targets/target.js';
import type { ListedObject, PartStore } from '../part_store.js';
import type { ListedTable } from './listing.js';
import { isCorrupt, isUnreadable, listedTables, openTable, sourcesOf } from './listing.js';
import type { Pointer, Table } from './table.js';
import { TABLE_PREFIX, tableKey } from './table.js';

export interface ReplicaDeps {
  random: Random;
  log: Log;
  stop: Stop;
  /** @throws NOT_OWNER */
  checkOwner: () => Promise<void>;
  /** Whether a target must get no table now. Its tables are still checked and deleted. */
  isPaused?: (target: string) => boolean;
  /** Called for a target to which another upload would soon be wasted as well. */
  pause?: (target: string) => Promise<void>;
}

export class IndexReplicas {
  /** The replicas that seem intact, by the hash of their table. */
  private readonly entries =
    new Map<string, ListedTable & { table: Table; isVerified: boolean }>();
  private readonly failing = new Set<Target>();

  /** @param full the targets that have no room for the catalogue itself */
  constructor(private readonly d: ReplicaDeps, private readonly store: PartStore,
    private readonly full: readonly string[]) {}

  get hasFailed(): boolean {
    return this.failing.size > 0;
  }

  get tables(): Table[] {
    return [...this.entries.values()].map(({ table }) => table);
  }

  get writable(): Target[] {
    return this.store.reachable.filter((target) => !this.failing.has(target) &&
      !this.full.includes(target.name) && this.d.isPaused?.(target.name) !== true);
  }

  lacking(table: Table): Target[] {
    const replicas = this.replicasOf(table);
    return this.writable.filter((target) => !replicas.some((each) => each.target === target));
  }

  /** @param verify read every table whole, instead of only its footer */
  async load(verify: boolean): Promise<void> {
    for (const listed of listedTables(this.store)) await this.check(listed, verify);
  }

  /** Reads all replicas whole, at most once per pass. @returns null if none is intact */
  async verified(table: Table): Promise<Table | null> {
    const entry = this.entries.get(table.pointer.hash);
    if (entry?.isVerified === false) await this.check(entry, true);
    return this.entries.get(table.pointer.hash)?.table ?? null;
  }

  /** If another keeper is still writing one, it only loses that work. */
  async abortUploads(): Promise<void> {
    for (const target of this.store.reachable) {
      await this.attempt(target, async () => {
        for await (const upload of target.unfinished(TABLE_PREFIX)) {
          await this.d.checkOwner();
          await target.abort(upload);
        }
      });
    }
  }

  async delete(table: Table): Promise<void> {
    for (const { target, key } of this.replicasOf(table)) {
      await this.attempt(target, () => this.deleteObject(target, key));
    }
    this.entries.delete(table.pointer.hash);
  }

  /**
   * Stores a table on the targets that lack it.
   * @param local in scratch space
   * @returns whether any target has accepted it
   */
  async put(local: Table): Promise<boolean> {
    let isStored = false as boolean;
    for (const target of this.lacking(local)) {
      await this.attempt(target, async () => {
        const replica = await this.upload(target, local);
        this.enter(local, [...this.replicasOf(local), replica],
          this.entries.get(local.pointer.hash)?.isVerified ?? true);
        isStored = true;
      });
    }
    return isStored;
  }

  private async upload(target: Target, local: Table): Promise<ListedObject> {
    const { d } = this;
    const key = tableKey(local.pointer, d.random.bytes(4));
    await d.checkOwner();
    try {
      await target.put(key, this.chunksOf(local), { warm: true, sizeHint: local.size });
    } catch (e) {
      if (failureOf(e) === 'full') await d.pause?.(target.name);
      throw e;
    }
    try {
      return await this.readBack(target, key, local.pointer);
    } catch (e) {
      if (isCorrupt(e)) await this.deleteObject(target, key);
      throw e;
    }
  }

  private async *chunksOf(local: Table): AsyncGenerator<Buffer, void, undefined> {
    for await (const chunk of local.bytes()) {
      this.checkStop();
      yield chunk;
    }
  }

  private readonly checkStop = (): void => { this.d.stop.check(); };

  private async readBack(target: Target, key: string, pointer: Pointer): Promise<ListedObject> {
    // No later pass would find an object that is readable but not listed.
    const stat = await target.stat(key).catch(unlessMissing);
    if (stat === null) {
      await this.d.pause?.(target.name);
      throw new TargetError('missing', target.name,
        `${key} was stored but is not listed; the target must list all keys`);
    }
    const replica = { target, key, size: stat.size };
    const table = await openTable(this.store.archive, { pointer, replicas: [replica] });
    await table.verify(this.checkStop);
    return replica;
  }

  /** Enters a table with one good replica per target, and deletes the others. */
  private async check({ pointer, replicas }: ListedTable, verify: boolean): Promise<void> {
    const good: ListedObject[] = [];
    this.entries.delete(pointer.hash);
    for (const replica of replicas) {
      const { target, key } = replica;
      await this.attempt(target, async () => {
        try {
          if (!this.full.includes(target.name) && !good.some((each) => each.target === target)) {
            const table = await openTable(this.store.archive, { pointer, replicas: [replica] });
            if (verify) await table.verify(this.checkStop);
            good.push(replica);
            this.enter(table, good, verify);
            return;
          }
        } catch (e) {
          if (!isCorrupt(e)) throw e;
          this.d.log.warn(`target ${target.name}: deleting the corrupt index table ${key}: ${
            asScoutfsError(e).message}`);
        }
        await this.deleteObject(target, key);
      });
    }
  }

  private enter(table: Table, replicas: ListedObject[], isVerified: boolean): void {
    const listed = { pointer: table.pointer, replicas };
    this.entries.set(table.pointer.hash,
      { ...listed, table: table.withSources(sourcesOf(listed)), isVerified });
  }

  private replicasOf({ pointer }: Table): ListedObject[] {
    return this.entries.get(pointer.hash)?.replicas ?? [];
  }

  private async deleteObject(target: Target, key: string): Promise<void> {
    await this.d.checkOwner();
    await target.delete(key).catch(unlessLocked);
  }

  private async attempt(target: Target, action: () => Promise<void>): Promise<void> {
    this.d.stop.check();
    try {
      if (!this.failing.has(target)) await action();
    } catch (e) {
      this.d.stop.check();
      if (!isUnreadable(e)) throw e;
      this.failing.add(target);
      this.d.log.warn(`catalogue index: ${failureOf(e) === null ? `target ${target.name}: ` : ''}${
        asScoutfsError(e).message}`);
    }
  }
}
