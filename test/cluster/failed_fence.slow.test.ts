/**
 * A new mount in the slot of a failed leader is elected, and cannot fence that leader. The next
 * leader repeats the request before it commits, and fences no other mount.
 * Source: docs/reference/fencing.md.
 */
import t from 'tap';
import type { LocalMounts } from '../../host/env/os/local_mounts.js';
import { errnoError } from '../../host/observe/errors.js';
import { Quorum } from '../../host/server/quorum.js';
import { Server } from '../../host/server/server.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import type { SimProcess } from '../lib/simworld.js';
import { forgetLeaders, unfencedTerms } from './fence_oracle.js';
import { nothing, patch } from './mutation_kit.js';
import { isStored } from './shared_address.js';
import { ClusterWorld } from './world.js';

/** A request for the previous leader fails after 15 s. */
const FAILURE_MS = 15_500;

class FencingWorld extends ClusterWorld {
  canFence = false;
  readonly requested: bigint[] = [];

  override localMountsOf(p: SimProcess): LocalMounts {
    const base = super.localMountsOf(p);
    return { ...base, stateOf: () => 'running', kill: async (rid) => {
      this.requested.push(rid);
      return this.canFence && await base.kill(rid);
    } };
  }

  async untilRequested(): Promise<void> {
    for (let n = 0; n < 600 && this.requested.length === 0; n++) await this.clock.advance(100);
  }
}

async function afterLeaderCrash(slots: number) {
  forgetLeaders();
  const world = new FencingWorld(1);
  const volume = await simVolume(world, { slots });
  const mount = (slotNr: number): Promise<SimMount> =>
    SimMount.start(world.host(slotNr + 1), volume, { slotNr });

  const old = await world.run(mount(0));
  await world.clock.advance(1000);
  old.crash();

  const writes: number[] = [];
  world.onWrite = (_, device, { offset }) => { if (isStored(device, offset)) writes.push(offset); };
  return { world, mount, old, writes };
}

t.test('the same mount repeats the request', async (t) => {
  const { world, mount, old, writes } = await afterLeaderCrash(1);
  const mounting = mount(0);
  await world.clock.advance(FAILURE_MS + 5000);
  t.strictSame(world.requested, [old.rid, old.rid]);
  t.equal(writes.length, 0);

  world.canFence = true;
  const { rid } = await world.run(mounting);
  t.strictSame(unfencedTerms(rid, Infinity), [], 'and mounts once fencing works');
});

t.test('a later mount repeats the request of one that has given up', async (t) => {
  const { world, mount, old, writes } = await afterLeaderCrash(1);
  for (const attempt of ['first', 'second']) {
    await t.rejects(world.run(mount(0)), /fenced/, attempt);
  }
  t.equal(writes.length, 0);

  world.canFence = true;
  await world.run(mount(0));
  t.strictSame([...new Set(world.requested)], [old.rid]);
});

t.test('the leader of another slot repeats it, and spares the mount that failed', async (t) => {
  const { world, mount, old, writes } = await afterLeaderCrash(2);
  mount(0).catch(nothing);
  await world.untilRequested();
  const other = mount(1);
  await world.clock.advance(FAILURE_MS + 5000);
  t.strictSame(world.requested, [old.rid, old.rid]);
  t.equal(writes.length, 0);

  world.canFence = true;
  await world.run(other);
  t.strictSame([...new Set(world.requested)], [old.rid]);
});

t.test('a successful request is not repeated because the server then fails', async (t) => {
  const { world, mount, old } = await afterLeaderCrash(1);
  world.canFence = true;
  t.teardown(patch(Server, 'load', () => () => Promise.reject(errnoError('EIO', 'bad block'))));

  await t.rejects(world.run(mount(0)), /bad block/);
  t.strictSame(world.requested, [old.rid]);
});

t.test("mutation: the simulator's oracle detects a forgotten request", async (t) => {
  t.teardown(patch(Quorum, 'hasUnfencedPredecessor', () => () => false));
  const { world, mount } = await afterLeaderCrash(1);
  const missed = new Set<number>();
  world.onWrite = (p, device, { offset }) => {
    if (!isStored(device, offset)) return;
    for (const term of unfencedTerms((p.parent ?? p).rid, Infinity)) missed.add(term);
  };

  mount(0).catch(nothing);
  await world.clock.advance(FAILURE_MS + 5000);
  t.strictSame([...missed], [1]);
});
