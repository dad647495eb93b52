/**
 * Sorts any amount of work on the objects of sequential targets by medium and position, and runs
 * it. Stage, restore, verify and heal all read through it.
 *
 * A program with a queue gets several requests per medium, so that its drive streams, and as many
 * media as it has drives. Any other program gets one request at a time.
 *
 * Invariants
 *   - each object is visited once, with all its items, and each medium once
 *   - memory is bounded by the number of media and by the items of the objects in work
 *   - the order affects only speed: objects without a known position are sorted by their key
 */
import { hash } from 'node:crypto';
import type { Clock } from '../../env/clock.js';
import { forEachLimit, inBatches, mapAhead } from '../../util/async.js';
import type { Spill } from '../spill/spill_table.js';
import { SpillTable } from '../spill/spill_table.js';
import type { PooledTarget, TargetPool } from '../pool/target_pool.js';
import type { ObjectId } from '../state/ledger.js';
import type { Stop } from '../stop.js';
import { MINUTE_MS, SECOND_MS } from '../tuning.js';

const GETS_PER_DRIVE = 4;
const LOCATE_KEYS = 50_000;
/** A process that reads many files blocks on the next one within this time. */
const RECALL_GAP_MS = 10 * SECOND_MS;
/** Under constant recalls, background work pauses and runs for this long in turn. */
const TURN_MS = 15 * MINUTE_MS;

interface Deps {
  clock: Clock;
  stop: Stop;
  targets: TargetPool;
}

export interface Located extends ObjectId {
  /** Empty if unknown. */
  position: string;
  /** In ascending order. */
  items: string[];
}

export interface Medium {
  target: PooledTarget;
  /** Empty for the objects whose positions name no medium. */
  name: string;
  objects(): AsyncIterable<Located>;
  /** Starts the work in tape order, and none after an error. */
  read(work: (object: Located) => Promise<void>): Promise<void>;
}

export interface OrderOptions {
  /** Leaves a drive to this process's recalls while there are any. */
  isBackground?: boolean;
  /** The medium to begin with. Those before it come last. */
  from?: string;
}

const prefixOf = (target: string, name: string): string =>
  hash('sha256', `${target} ${name}`, 'base64').slice(0, 22);

const recalls = new WeakMap<PooledTarget, { count: number; endMs: number }>();

/** Runs a read that a process waits for. */
export async function asRecall<T>(clock: Clock, target: PooledTarget, read: () => Promise<T>):
Promise<T> {
  const state = recalls.getOrInsert(target, { count: 0, endMs: 0 });
  state.count++;
  try {
    const result = await read();
    state.endMs = clock.monotonicMs();
    return result;
  } finally {
    state.count--;
  }
}

export class TapeOrder implements AsyncDisposable {
  private readonly items: SpillTable;
  private readonly objects: SpillTable;
  private readonly positions: SpillTable;
  private lastObject = '';

  /** @param spill by default, everything stays in memory */
  constructor(private readonly d: Deps, spill: Spill = { scratch: undefined, chars: Infinity }) {
    this.items = new SpillTable(spill);
    this.objects = new SpillTable(spill);
    this.positions = new SpillTable(spill);
  }

  get isEmpty(): boolean {
    return this.items.count === 0;
  }

  /** One call at a time. @param item has no newline */
  async add({ target, key }: ObjectId, item: string): Promise<void> {
    const object = JSON.stringify({ target, key });
    if (object !== this.lastObject) await this.objects.add(this.lastObject = object);
    await this.items.add(prefixOf(target, key) + item);
  }

  /** Call this or `forEachMedium` once, after the last `add`. */
  read(work: (object: Located) => Promise<void>, options?: OrderOptions): Promise<void> {
    return this.forEachMedium((medium) => medium.read(work), options);
  }

  async forEachMedium(visit: (medium: Medium) => Promise<void>,
    { isBackground = false, from = '' }: OrderOptions = {}): Promise<void> {
    const media = [...await this.locate()];
    let hasFailed = false;
    await forEachLimit(media, media.length, async ([target, found]) => {
      const { queue, drives } = await target.features();
      const width = Math.max(1, Math.min(queue, drives ?? 1));
      // Half of the queue stays free for recalls. Without a drive, another host has the queue.
      const depth = drives === 0 ? GETS_PER_DRIVE
        : Math.max(1, Math.min(GETS_PER_DRIVE, Math.floor(queue / width / 2)));
      const names = [...found].sort().sort((a, b) => Number(a < from) - Number(b < from));
      let yielding: Medium | null = null;
      await forEachLimit(names, width, async (name) => {
        const objects = (): AsyncIterable<Located> => this.objectsOn(target, name, () => hasFailed);
        const medium: Medium = { target, name, objects, read: async (work) => {
          const paced = this.yielding(target, objects(), () =>
            isBackground && (yielding ??= medium) === medium);
          for (const all = mapAhead(paced, depth, work); (await all.next()).done !== true;);
          if (yielding === medium) yielding = null;
        } };
        await visit(medium).catch((e: unknown) => {
          hasFailed = true;
          throw e;
        });
      });
    });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const each of [this.items, this.objects, this.positions]) {
      await each[Symbol.asyncDispose]();
    }
  }

  private async *distinctObjects(): AsyncGenerator<ObjectId> {
    let last = '';
    for await (const line of this.objects.drain()) {
      if (line !== last) yield JSON.parse(last = line) as ObjectId;
    }
  }

  /** Fills `positions`. @returns the media of each target */
  private async locate(): Promise<Map<PooledTarget, Set<string>>> {
    const media = new Map<PooledTarget, Set<string>>();
    for await (const batch of inBatches(this.distinctObjects(), LOCATE_KEYS)) {
      for (const [target, some] of Map.groupBy(batch, (o) => this.d.targets.get(o.target))) {
        this.d.stop.check();
        const known = await target.locateAll(some.map(({ key }) => key));
        for (const { key } of some) {
          const position = known.get(key) ?? '';
          const name = /^\S+(?= )/.exec(position)?.[0] ?? '';
          media.set(target, (media.get(target) ?? new Set<string>()).add(name));
          await this.positions.add(`${prefixOf(target.name, name)}${position}\t${key}`);
        }
      }
    }
    return media;
  }

  private async *objectsOn({ name: target }: PooledTarget, medium: string, isOver: () => boolean):
  AsyncGenerator<Located> {
    for await (const line of this.positions.scan(prefixOf(target, medium))) {
      this.d.stop.check();
      if (isOver()) return;
      const cut = line.lastIndexOf('\t');
      const [key, items] = [line.slice(cut + 1), [] as string[]];
      for await (const item of this.items.scan(prefixOf(target, key))) items.push(item);
      yield { target, key, position: line.slice(0, cut), items };
    }
  }

  /** Pauses during recalls. Otherwise the cartridge would be changed twice for each of them. */
  private async *yielding(target: PooledTarget, objects: AsyncIterable<Located>,
    mayPause: () => boolean): AsyncGenerator<Located> {
    const { clock, stop } = this.d;
    const hasRecalls = (): boolean => {
      const { count = 0, endMs = -Infinity } = recalls.get(target) ?? {};
      return count > 0 || clock.monotonicMs() - endMs < RECALL_GAP_MS;
    };
    let ownUntilMs = -Infinity;
    for await (const object of objects) {
      const endMs = clock.monotonicMs() + TURN_MS;
      while (clock.monotonicMs() >= ownUntilMs && hasRecalls() && mayPause()) {
        await stop.sleep(SECOND_MS);
        stop.check();
        if (clock.monotonicMs() >= endMs) ownUntilMs = endMs + TURN_MS;
      }
      yield object;
    }
  }
}
