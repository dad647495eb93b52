/**
 * Crashes that follow an acknowledged fsync closely, while other callers are still at work.
 *
 * A run crashes a follower, the leader and the whole cluster in turn. The survivors read the dead
 * mount's directory at once, so they are waiting for its locks during recovery. Half of the
 * recoveries are interrupted by another crash. The whole tree is read after each round, before new
 * work can overwrite the evidence.
 */
import type { Cluster, Member } from './cluster.js';
import type { ClusterWorld } from './world.js';

const VICTIMS = ['follower', 'leader', 'cluster'] as const;
const OPERATIONS = 60;
const FSYNCS_MAX = 25;

export class Crashes {
  constructor(private readonly world: ClusterWorld, private readonly cluster: Cluster) {}

  async run(): Promise<void> {
    const first = this.world.below(VICTIMS.length);
    for (const victim of [...VICTIMS.slice(first), ...VICTIMS.slice(0, first)]) {
      if (this.cluster.model.violations.length === 0) await this.round(victim);
    }
  }

  private async round(victim: (typeof VICTIMS)[number]): Promise<void> {
    const { world, cluster, cluster: { members } } = this;
    const candidates = members.filter((m) =>
      victim === 'cluster' || (m === cluster.leader) === (victim === 'leader'));
    const target = candidates[world.below(candidates.length)];
    if (target === undefined) throw new Error(`no ${victim} to crash`);
    for (const m of members) cluster.resume(m, m === target ? OPERATIONS : OPERATIONS / 4);
    let hasCrashed = false;
    const crash = (): void => {
      if (hasCrashed) return;
      hasCrashed = true;
      cluster.onFsync = null;
      this.crash(`${victim} crash`, victim === 'cluster' ? null : target);
      if (world.below(2) === 0) this.interruptRecovery();
    };
    let fsyncs = 1 + world.below(FSYNCS_MAX);
    cluster.onFsync = (m) => {
      if (m === target && --fsyncs === 0) world.clock.after(world.below(4) ** 2 / 2, crash);
    };
    await cluster.until(() => hasCrashed || target.doing.size === 0, 'the fsyncs');
    crash();
    await cluster.allReturned();
    world.onFenceCheck = null;
    world.ioTrigger = null;
    await cluster.compare(members.slice(0, 1));
  }

  /** @param m null for a power cut */
  private crash(kind: string, m: Member | null): void {
    const { world, cluster } = this;
    world.fault(kind, m?.name ?? 'power cut');
    for (const member of cluster.members) member.left = 0;
    if (m === null) {
      cluster.powerCut();
      return;
    }
    cluster.kill(m, world.below(2) === 0);
    for (const mount of cluster.liveMounts()) void cluster.visit(mount, m);
  }

  /** Crashes the leader, or all, at one of the server's device operations after a fence. */
  private interruptRecovery(): void {
    const { world, cluster } = this;
    world.onFenceCheck = () => {
      world.ioTrigger ??= {
        ofServers: true, left: 1 + world.below(40),
        fire: (p) => {
          world.onFenceCheck = null;
          const leader = cluster.members.find((m) => m.nr === p.host.nr) ?? null;
          this.crash('crash in recovery', world.below(2) === 0 ? leader : null);
        },
      };
    };
  }
}
