/** A simulated volume that Alice and Bob share. Names that begin with `a` are Alice's. */
import type { BatchReply } from '../../../host/archiver/commands/user_files.js';
import { Stop } from '../../../host/archiver/stop.js';
import { MINUTE_MS } from '../../../host/archiver/tuning.js';
import type { Peer } from '../../../host/env/os/agent_socket.js';
import { SEGMENT, releaseAll } from '../recall_site.js';
import { ONE, Scene, bytesOf } from '../scene.js';
import { ALICE, BOB, TestServer } from './in_process.js';

export const numbered = (prefix: string, count: number): string[] =>
  Array.from({ length: count }, (_, i) => `${prefix}${i}`);

export const sized = (names: readonly string[], bytes = SEGMENT): Record<string, number> =>
  Object.fromEntries(names.map((name) => [name, bytes]));

export class FairSite {
  private stop: Stop;
  private server: TestServer;

  private constructor(readonly s: Scene) {
    this.stop = new Stop(s.clock);
    this.server = TestServer.withAgent(s.effects(), this.stop);
  }

  /**
   * The device has room for 40 segments.
   * @param released the sizes of offline files
   * @param rest of the policy
   */
  static async start(released: Record<string, number>, rest = ''): Promise<FairSite> {
    const s = await Scene.start(ONE);
    await releaseAll(s, ONE, released);
    for (const name of Object.keys(released)) FairSite.own(s, name);

    await s.setPolicy(`${ONE}after: 0s\n${rest}\n`);
    Object.assign(s.cluster, { capacityBytes: 40 * SEGMENT, writersWait: true });
    const site = new FairSite(s);
    await s.clock.advance(10_000);
    return site;
  }

  private static own(s: Scene, name: string): void {
    s.mount.dirty(s.mount.find(name).ino).uid = (name.startsWith('a') ? ALICE : BOB).uid;
  }

  async write(names: readonly string[], bytes = SEGMENT): Promise<void> {
    const { s } = this;
    for (const name of names) {
      await s.clock.until(s.mount.write(name, bytesOf(name, bytes)), 5 * MINUTE_MS);
      FairSite.own(s, name);
    }
  }

  async ask<R = BatchReply>(peer: Peer, kind: string, names: readonly string[], rest = {}):
  Promise<R> {
    const { clock, mount } = this.s;
    const inos = names.map((name) => mount.find(name).ino);
    const replies = this.server.replies(peer, { kind, inos, ...rest });
    return (await clock.until(replies, MINUTE_MS))[0] as R;
  }

  async restartAgent(): Promise<void> {
    const { s } = this;
    this.stop.stop();
    await s.clock.advance(30_000);

    this.stop = new Stop(s.clock);
    this.server = TestServer.withAgent(s.effects(), this.stop);
  }

  online(names: readonly string[]): string[] {
    return names.filter((name) => this.s.offline(name).length === 0);
  }

  /** The files that are offline and have no pending request. */
  dropped(names: readonly string[]): string[] {
    return this.s.offline(...names).filter((name) => this.s.flags(name) !== '1');
  }
}
