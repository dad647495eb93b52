/**
 * A single fault in a healthy cluster: some hosts are partitioned for a while and then return.
 *
 * The nemesis's faults overlap, so hardly any host is known to be healthy. Here the healthy hosts
 * are known, which allows stronger assertions:
 *
 *   - no healthy host is fenced
 *   - a leader that most members could always reach still leads when the others are back
 *   - service continues: every healthy host can create a file and sync it
 *
 * In some runs the partitioned members behave like upstream's, which stand for election without a
 * pre-vote. The leader may then change, but still no healthy host is fenced. Source: quorum.md 5,
 * 6; decisions 14 and 16.
 */
import { ROOT_INO } from '../../host/core/constants.js';
import { asScoutfsError } from '../../host/observe/errors.js';
import { Quorum } from '../../host/server/quorum.js';
import type { QuorumDeps } from '../../host/server/quorum.js';
import { votesNeeded } from '../../host/server/quorum/quorum_agent.js';
import type { Cluster, Member } from './cluster.js';
import type { Open } from './mutation_kit.js';
import type { ClusterWorld } from './world.js';

/** Detection, election, fencing, client recovery, and the fencing of absent mounts. */
const SERVICE_LIMIT_MS = 100_000;
/** Time until all members reach each other again. */
const RETURN_MS = 8000;

type Way = 'both ways' | 'nothing in' | 'nothing out' | 'from the leader';

export class Absence {
  private readonly away: Member[] = [];
  private readonly way: Way;

  constructor(private readonly world: ClusterWorld, private readonly cluster: Cluster) {
    const { below } = world;
    const slots = cluster.members.filter((m) => m.slotNr !== null);
    const most = slots.length - votesNeeded(slots.length);
    const nr = 1 + below(most);
    while (this.away.length < nr) {
      const m = slots[below(slots.length)];
      if (m !== undefined && !this.away.includes(m)) this.away.push(m);
    }
    const ways: readonly Way[] = ['both ways', 'both ways', 'nothing in', 'nothing out',
      'from the leader'];
    this.way = ways[below(ways.length)] ?? 'both ways';
  }

  /** Partitions the mounts, heals the partition, and checks the result. */
  async run(): Promise<void> {
    const { world, cluster, away, way } = this;
    const { below } = world;
    const { leader, term } = cluster;
    const leads = leader !== null && !away.includes(leader);
    if (way === 'from the leader' && !leads) return;
    // An upstream member would fence an unreachable leader.
    const ofUpstream = way !== 'from the leader' && below(4) === 0;
    const ms = 1000 + below(below(2) === 0 ? 15_000 : 60_000);
    world.note(`absence: ${away.map((m) => m.name).join(' ')}${
      ofUpstream ? ' of upstream' : ''} partitioned, ${way}, for ${ms} ms`);
    asUpstream = new Set(ofUpstream ? away.map((m) => m.slotNr ?? -1) : []);
    world.onFence = (host): void => {
      if (!away.some((m) => m.nr === host)) cluster.violated(`a healthy host was fenced: m${host}`);
    };
    this.cut(leader);
    const served = this.serve();
    await world.clock.advance(ms);
    world.wire.heal();
    world.note('absence ends');
    await cluster.until(() => served.done, 'service for healthy mounts', SERVICE_LIMIT_MS);
    await world.clock.advance(RETURN_MS);
    if (leads && !ofUpstream && cluster.term !== term) {
      cluster.violated(`term ${cluster.term} followed term ${term}, whose leader was well`);
    }
    world.onFence = null;
    asUpstream = new Set();
  }

  private cut(leader: Member | null): void {
    const { world, cluster, away, way } = this;
    const addr = (m: Member): number => world.host(m.nr).addr;
    for (const m of away) {
      for (const other of cluster.members) {
        if (away.includes(other) || (way === 'from the leader' && other !== leader)) continue;
        if (way !== 'nothing in') world.wire.block(addr(m), addr(other));
        if (way !== 'nothing out') world.wire.block(addr(other), addr(m));
      }
    }
  }

  /** A healthy mount can still work. */
  private serve(): { done: boolean } {
    const { cluster, away, world } = this;
    const state = { done: false };
    const well = cluster.members.filter((m) => !away.includes(m) && m.mount !== null);
    const m = well[world.below(well.length)];
    const kernel = m?.mount?.kernel;
    if (m === undefined || kernel === undefined) throw new Error('no mount is healthy');
    const name = `absence-${m.nr}`;
    const work = async (): Promise<void> => {
      await world.clock.sleep(world.below(20_000));
      const { ino } = await kernel.mkdir(ROOT_INO, name);
      await kernel.fsync(ino);
      await kernel.rmdir(ROOT_INO, name);
      kernel.forget(ino);
    };
    work().catch((e: unknown) => {
      cluster.violated(`${m.name} is healthy but cannot work: ${asScoutfsError(e).message}`);
    }).finally(() => { state.done = true; });
    return state;
  }
}

/** Slots whose members neither ask nor answer before elections, as upstream's. */
let asUpstream: ReadonlySet<number> = new Set();

for (const [name, upstream] of [
  ['standAtMs', (q: Open): number => (q['d'] as QuorumDeps).server.standAtMs()],
  ['preVoted', (): void => undefined],
] as const) {
  const { prototype } = Quorum as unknown as { prototype: Open };
  const real = prototype[name] as (this: Open, ...args: unknown[]) => unknown;
  prototype[name] = function f(this: Open, ...args: unknown[]): unknown {
    return asUpstream.has((this['d'] as QuorumDeps).slotNr) ? upstream(this)
      : real.apply(this, args);
  };
}
