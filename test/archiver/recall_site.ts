/** Released files on a slow target, and hosts whose users wait for them. */
import type { Peer } from '../../host/env/os/agent_socket.js';
import { addRequest } from '../../host/archiver/state/stage_requests.js';
import { withOpen } from '../../host/archiver/volume/row_pages.js';
import type { WaitingThread } from '../../host/archiver/volume/volume.js';
import type { QueueListing } from '../../host/observe/archive/queue.js';
import { makeLog } from '../../host/observe/log.js';
import { AT_ONCE, Scene, bytesOf } from './scene.js';
import type { SimMount, SimWaiter } from './sim_cluster.js';
import type { SimVolume } from './sim_volume.js';
import { ALICE, TestServer } from './users/in_process.js';

export const SEGMENT = 65_536;
export const CHUNK = 4096;
export const PROGRAM = 'targets: {far: {command: /f, parallel: 1}}\n';

/** Archives and releases the files, into containers of their own. */
export async function releaseAll(s: Scene, policy: string, ...batches: Record<string, number>[]):
Promise<void> {
  await s.setPolicy(policy + AT_ONCE);
  for (const sizes of batches) {
    for (const [name, size] of Object.entries(sizes)) await s.mount.write(name, bytesOf(name, size));
    await s.once();
  }
  await s.setPolicy(`${policy}after: 1d\n`);
  await s.once();
}

/** The target `far` then sends one `CHUNK` per second. */
export async function slowSite(sizes: Record<string, number>, policy = PROGRAM, isCold = false):
Promise<{ s: Scene; sent: { gets: number; chunks: number } }> {
  const [s, sent] = [await Scene.start(policy, isCold), { gets: 0, chunks: 0 }];
  await releaseAll(s, policy, ...Object.entries(sizes).map(([name, size]) => ({ [name]: size })));
  s.far.chunkBytes = CHUNK;
  s.far.onStep = async ({ op, key, phase }) => {
    if (op !== 'get' || !key.startsWith('c/')) return;
    sent[phase === 'begin' ? 'gets' : 'chunks']++;
    if (phase === 'chunk') await s.clock.sleep(1000);
  };
  return { s, sent };
}

export function request(s: Scene, { uid }: Peer, ...names: string[]): Promise<void> {
  return s.with(async (ctx) => {
    for (const name of names) {
      await withOpen(ctx.volume, s.mount.find(name).ino, (f) => addRequest(f, uid, ctx.now()));
    }
    await ctx.volume.sync();
  });
}

/** A mount with an agent. */
export class Host {
  readonly mount: SimMount;
  readonly volume: SimVolume;
  readonly server: TestServer;
  readonly warnings: string[] = [];
  private readonly users = new Map<SimWaiter, number>();

  constructor(private readonly s: Scene, host = 'a', { reportsThreads = true, tuning = {} } = {}) {
    this.mount = s.cluster.mount();
    const waitingThreads = (): Promise<WaitingThread[]> =>
      Promise.resolve([...this.mount.waiters].map((w, tid) => ({ ino: w.ino, op: 'read', tid,
        offset: w.block * 4096, uid: this.users.get(w) ?? ALICE.uid, waitedMs: 1000 - tid })));
    this.volume = Object.assign(this.mount.volume(), reportsThreads && { waitingThreads });
    const effects = s.effects(this.volume);
    this.server = TestServer.withAgent({ ...effects, process: { host, pid: 1 },
      tuning: { ...effects.tuning, ...tuning },
      log: makeLog('warn', (_, text) => { this.warnings.push(text); }) });
  }

  /** @returns null if the process is killed */
  read(name: string, { uid } = ALICE, length?: number): Promise<Buffer | null> {
    const read = this.mount.read(name, 0, length).catch(() => null);
    for (const w of this.mount.waiters) if (!this.users.has(w)) this.users.set(w, uid);
    return read;
  }

  killReaders(name: string): void {
    const { ino } = this.mount.find(name);
    for (const waiter of [...this.mount.waiters]) if (waiter.ino === ino) waiter.wake('EINTR');
  }

  async queue(peer: Peer, query = {}): Promise<QueueListing> {
    const replies = this.server.replies(peer, { kind: 'queue', limit: 100, ...query });
    return (await this.s.clock.until(replies, 15_000))[0] as unknown as QueueListing;
  }

  /** Without names, all requests of the user. */
  cancel(peer: Peer, ...names: string[]): Promise<unknown> {
    return this.s.clock.until((async () => {
      await using call = await this.server.call(peer, { kind: 'cancel', all: names.length === 0 });
      for (const inos of names.length === 0 ? [] : [names.map((n) => this.mount.find(n).ino), []]) {
        await call.send({ inos });
      }
      return (await call.json())['files'];
    })());
  }
}
