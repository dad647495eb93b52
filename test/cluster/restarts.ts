/**
 * Restarts of daemons in a simulated cluster.
 *
 * During faults they begin at random, and may overlap, be refused or end in a crash. Without faults
 * each must succeed, no call may fail because of it, and no mount may be fenced. The model does not
 * know of restarts, so all its rules hold across them.
 */
import { ROOT_INO } from '../../host/core/constants.js';
import { asScoutfsError } from '../../host/observe/errors.js';
import type { SimMount } from '../lib/simmount.js';
import { simRestart } from '../lib/simrestart.js';
import type { Cluster, Member } from './cluster.js';
import { continueConversation } from './oracles.js';
import type { ClusterWorld } from './world.js';

const INTERVAL_MAX_MS = 3000;
const EXEC_MAX_MS = 2000;
const TIMEOUT_MS = 30_000;
const OPERATIONS = 6;
/** Longer than the deletion of a small file takes. */
const DELETE_MS = 2000;
/** The model tolerates some of these at any time. */
const FORBIDDEN = ['ENOLINK', 'ESHUTDOWN', 'ECONNABORTED', 'ECONNRESET', 'EINTR', 'EIO', 'EROFS'];

export class Restarts {
  private readonly running = new Set<SimMount>();
  private isStopped = false;
  private isCalm = false;

  constructor(private readonly world: ClusterWorld, private readonly cluster: Cluster) {}

  start(): void {
    const { world, cluster: { members } } = this;
    world.clock.after(world.below(INTERVAL_MAX_MS), () => {
      if (this.isStopped) return;
      const timeoutMs = world.below(4) === 0 ? 1 + world.below(100) : TIMEOUT_MS;
      void this.restart(members[world.below(members.length)], timeoutMs);
      this.start();
    });
  }

  stop(): void {
    this.isStopped = true;
  }

  async withoutFaults(): Promise<void> {
    const { cluster } = this;
    const mounts = cluster.liveMounts();
    this.isCalm = true;
    for (const mount of mounts) this.forbidErrors(mount);

    const restarted = this.restartEachRole();
    const kept = mounts.map((mount, i) => keepFiles(mount, mounts.at(i - 1) ?? mount, restarted));
    await cluster.finish(Promise.all(kept), 'the end of the restarts');
    await cluster.allReturned();

    this.isCalm = false;
    for (const { process } of mounts) {
      if (!process.alive()) cluster.violated(`${process.name} was fenced because of a restart`);
    }
  }

  private async restartEachRole(): Promise<void> {
    const { world, cluster, cluster: { members } } = this;
    for (const mount of cluster.liveMounts()) cluster.lockers.start(mount);
    for (const m of members) cluster.sharers?.start(m);

    const roles = ['leader', 'follower', 'client'];
    roles.push(...roles.splice(0, world.below(roles.length)));
    for (const role of roles) {
      for (const m of members) cluster.resume(m, OPERATIONS);
      await world.clock.sleep(world.below(500));
      await this.restart(members.find((m) => roleOf(m) === role), TIMEOUT_MS);
    }
  }

  private forbidErrors({ kernel, process }: SimMount): void {
    const run = kernel.run.bind(kernel);
    kernel.run = (fn) => {
      const result = run(fn);
      result.catch((e: unknown) => {
        const { errno } = asScoutfsError(e);
        if (!this.isCalm || !FORBIDDEN.includes(errno)) return;
        this.cluster.violated(`${process.name}: a call got ${errno} during restarts`);
      });
      return result;
    };
  }

  private async restart(m: Member | undefined, timeoutMs: number): Promise<void> {
    if (m === undefined || m.leaving) return;
    const { world, cluster, running } = this;
    const { mount, life } = m;
    if (life === null || mount?.process.alive() !== true || running.has(mount)) return;

    const done = cluster.use(mount, 'a restart');
    running.add(mount);
    await simRestart(mount, {
      timeoutMs, execMs: world.below(EXEC_MAX_MS), log: cluster.log(m),
      atCut: () => { world.fault(`${roleOf(m)} restart`, m.name); },
      restored: (previous) => {
        continueConversation(previous.client['conn'].peer, mount.client.client['conn'].peer);
        cluster.watchClient(m, mount, life);
      },
    }).catch((e: unknown) => { this.failed(mount, e); });
    running.delete(mount);
    done();
  }

  private failed({ process, rid }: SimMount, e: unknown): void {
    const { code, message } = asScoutfsError(e);
    const text = `${process.name}: ${message}`;
    if (!process.alive()) this.world.died(rid);
    this.world.fault(process.alive() ? 'refused restart' : 'failed restart', text);
    if (this.isCalm || code === 'ASSERT') this.cluster.violated(`restart of ${text}`);
  }
}

function roleOf({ mount, slotNr }: Member): string {
  if (slotNr === null) return 'client';
  return mount?.client.client.isServerHere === true ? 'leader' : 'follower';
}

/** Keeps two files open: one without a name, and one that `other` unlinks after the restarts. */
async function keepFiles({ kernel, process }: SimMount, other: SimMount, restarted: Promise<void>):
Promise<void> {
  const files = [await kernel.tmpfile(ROOT_INO), await kernel.create(ROOT_INO, process.name)];
  for (const { ino } of files) await kernel.write(ino, 0, Buffer.from('kept'));

  await restarted;
  await other.kernel.unlink(ROOT_INO, process.name);
  await process.env.clock.sleep(DELETE_MS);

  for (const { ino } of files) {
    await kernel.read(ino, 0, 100);
    kernel.release(ino);
    kernel.forget(ino);
  }
}
