/**
 * The change feed's time bound, checked in a cluster that has recovered from its faults.
 *
 * One mount commits a change while the others do nothing, and any mount has to list it within the
 * bound. In some runs a mount then dies, and later returns read-only. A dead mount's transaction
 * is open until the mount is fenced, so that time is added to the bound. Spec: trans.md 6.1.
 */
import { ROOT_INO } from '../../host/core/constants.js';
import { SimArchive } from '../lib/simarchive.js';
import type { SimMount } from '../lib/simmount.js';
import type { Cluster, Member } from './cluster.js';
import type { ClusterWorld } from './world.js';

/** The 10 s deadline on a clock that is 5 % slow, and the time that commits take. */
export const FEED_BOUND_MS = 11_000;
/** The longest keepalive timeout of a run, the 20 s for reconnecting, and fencing. */
const FENCED_MS = 11_001 + 20_000 + 3000;

export interface FeedChecks {
  /** changes that had to be listed beside idle, dead and read-only mounts */
  feedIdle: number;
  feedDead: number;
  feedReadOnly: number;
}

/**
 * Commits a new directory in a transaction that is later than those of all other mounts.
 * @returns its inode number
 */
export async function commitChange({ kernel }: SimMount, name: string): Promise<number> {
  let ino = 0;
  for (const nr of [1, 2]) {
    ({ ino } = await kernel.mkdir(ROOT_INO, `${name}.${nr}`));
    await kernel.fsync(ROOT_INO);
    kernel.forget(ino);
  }
  return ino;
}

export async function isListed(mount: SimMount, ino: number): Promise<boolean> {
  return (await new SimArchive(mount).changedInodes(ROOT_INO)).includes(ino);
}

export class FeedCheck {
  constructor(private readonly world: ClusterWorld, private readonly cluster: Cluster,
    private readonly checks: FeedChecks) {}

  async run(): Promise<void> {
    const { world, cluster } = this;
    await this.check('feedIdle', FEED_BOUND_MS);
    if (world.below(3) !== 0 || cluster.model.violations.length > 0) return;
    const target = this.pick(cluster.members.filter((m) => m !== cluster.leader));
    world.note(`feed: ${target.name} dies`);
    cluster.kill(target, world.below(2) === 0);
    await this.check('feedDead', FENCED_MS + FEED_BOUND_MS);
    target.left = 0;
    target.isReadOnly = true;
    cluster.start(target);
    await cluster.until(() => target.mount !== null, 'the read-only mount');
    await this.check('feedReadOnly', FEED_BOUND_MS);
  }

  private async check(kind: keyof FeedChecks, boundMs: number): Promise<void> {
    const { world, cluster } = this;
    const mounts = cluster.members.flatMap(({ mount }) => mount ?? []);
    const writer = this.pick(mounts.filter((m) => !m.client.vol.options.readOnly));
    // A dead mount's locks delay the change itself, and that time counts for the dead mount.
    const startMs = world.nowMs;
    const ino = await cluster.finish(commitChange(writer, kind), `a change for ${kind}`) ?? 0;
    await world.clock.advance(kind === 'feedDead' ? startMs + boundMs - world.nowMs : boundMs);
    this.checks[kind] += 1;
    if (await cluster.finish(isListed(this.pick(mounts), ino), `a walk for ${kind}`) === false) {
      cluster.violated(`${kind}: inode ${ino} is committed but not listed after ${boundMs} ms`);
    }
  }

  private pick<T extends Member | SimMount>(from: readonly T[]): T {
    const one = from[this.world.below(from.length)];
    if (one === undefined) throw new Error('no mount to choose');
    return one;
  }
}
