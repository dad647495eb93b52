/**
 * A corrupt quorum block stops no election, and hides no leader from fencing (decision 32).
 */
import t from 'tap';
import * as F from '../../host/core/format.js';
import { checkVolume } from '../../host/tools/check.js';
import { accountsForAllTerms } from '../../host/server/quorum/old_leaders.js';
import { VERIFY_MS } from '../../host/server/quorum/own_block.js';
import type { SlotBlock } from '../../host/server/quorum/quorum_block.js';
import { viewOf } from '../../host/util/bytes.js';
import { nightly } from '../lib/mounted.js';
import { SEEDED, seedRange } from '../lib/seeds.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import type { SimVolume } from '../lib/simmount.js';
import type { SimProcess } from '../lib/simworld.js';
import { installMemoryPool, releaseMemories } from './memory.js';
import { ClusterWorld } from './world.js';

const SEEDS = seedRange(nightly() ? 300 : 3);
const SUPER_AT = F.SUPER_BLKNO * F.BLOCK_SM_SIZE;
const offsetOf = (slot: number): number => (F.QUORUM_BLKNO + slot) * F.BLOCK_SM_SIZE;

class Members {
  readonly mounts: SimMount[] = [];
  /** Hosts that were powered off while their mount was alive. */
  readonly fenced: number[] = [];

  private constructor(readonly w: ClusterWorld, readonly v: SimVolume) {
    w.onFence = (host) => { this.fenced.push(host - 1); };
  }

  static async make(seed: number, slots: number): Promise<Members> {
    releaseMemories();
    const w = new ClusterWorld(seed);
    return new Members(w, await simVolume(w, { slots }));
  }

  async mount(...slots: number[]): Promise<void> {
    await this.w.run(Promise.all(slots.map(async (slot) => {
      this.mounts[slot] = await SimMount.start(this.w.host(slot + 1), this.v);
    })));
  }

  at(slot: number): SimMount {
    return this.mounts[slot % this.mounts.length] as SimMount;
  }

  get leader(): number {
    return this.mounts.findIndex((m) => m.process.alive() && m.client.member?.isLeader === true);
  }

  block(slot: number): Uint8Array {
    const bytes = new Uint8Array(F.BLOCK_SM_SIZE);
    this.v.meta.peek(offsetOf(slot), bytes);
    return bytes;
  }

  zero(offset: number): void {
    this.v.meta.writeSync(offset, new Uint8Array(F.BLOCK_SM_SIZE));
    this.v.meta.flushSync();
  }

  async write(slot: number, name: string): Promise<void> {
    const { kernel } = this.at(slot);
    await this.w.run(kernel.create(F.ROOT_INO, name).then(({ ino }) => kernel.fsync(ino)));
  }
}

installMemoryPool();

void t.test('running members restore their blocks exactly', async (t) => {
  const c = await Members.make(1, 3);
  await c.mount(0, 1, 2);
  const before = [0, 1, 2].map((slot) => c.block(slot));
  for (const slot of [0, 1]) c.zero(offsetOf(slot));
  // Slot 2 has a media error, which a write cures.
  let isBad = true;
  c.w.outage = (path, io) => {
    if (path !== 'meta' || io.offset !== offsetOf(2)) return 'do';
    isBad &&= io.kind !== 'write';
    return isBad ? 'fail' : 'do';
  };
  await c.w.clock.advance(VERIFY_MS + 100);
  t.strictSame([0, 1, 2].map((slot) => c.block(slot)), before);
  t.equal(isBad, false, 'the unreadable block was rewritten');
  t.strictSame(c.fenced, []);
});

void t.test('a member does not write to a device that has lost its super block', async (t) => {
  const c = await Members.make(1, 1);
  await c.mount(0);
  for (const offset of [SUPER_AT, offsetOf(0)]) c.zero(offset);
  await c.w.clock.advance(VERIFY_MS + 100);
  t.ok(c.block(0).every((b) => b === 0));
});

void t.test('a sole member starts with an empty block and a new term', async (t) => {
  const c = await Members.make(1, 1);
  await c.mount(0);
  const client = await c.w.run(SimMount.start(c.w.host(2), c.v, { slotNr: null }));
  const electedTerm = (): number =>
    F.QuorumBlock.read(viewOf(c.block(0)), 0).events[F.QUORUM_EVENT_ELECT]?.term ?? 0;
  const before = electedTerm();
  c.at(0).crash();
  c.zero(offsetOf(0));
  await c.mount(0);
  t.ok(electedTerm() > before, 'clients can distinguish the new server');
  await c.w.run(client.kernel.create(F.ROOT_INO, 'after'));
  client.kernel.forgetAll();
  await c.w.run(client.unmount());
  await c.w.run(c.at(0).unmount());
  t.strictSame((await checkVolume(c.v.meta, c.v.data)).findings, []);
});

void t.test('the bad block of a follower does not prevent failover', SEEDED, async (t) => {
  for (const seed of SEEDS) {
    const c = await Members.make(seed, 3);
    await c.mount(0, 1, 2);
    const { leader } = c;
    c.zero(offsetOf((leader + 1) % 3));
    await c.w.run(c.at(leader).unmount());
    await c.write(leader + 2, 'after');
    t.strictSame(c.fenced, [], `seed ${seed}`);
  }
});

t.test('a majority elects a leader while an absent member has a bad block', SEEDED, async (t) => {
  for (const seed of SEEDS) {
    const c = await Members.make(seed, 3);
    c.zero(offsetOf(2));
    await c.mount(0, 1);
    const { leader } = c;
    c.at(leader).crash();
    await c.mount(leader);
    await c.write(leader, 'after');
    t.ok(c.block(2).every((b) => b === 0), `seed ${seed}: only the owner writes a block`);
    await c.mount(2);
    await c.write(2, 'returned');
    t.strictSame(c.fenced, []);
  }
});

void t.test('a stalled leader is fenced although its block is lost', SEEDED, async (t) => {
  for (const seed of SEEDS) {
    for (const [slots, isRecorded] of [[3, true], [3, false], [2, true]] as const) {
      const c = await Members.make(seed, slots);
      const all = [0, 1, 2].slice(0, slots);
      const stalled: SimProcess[] = [];
      const stall = (p: SimProcess): void => {
        stalled.push(p);
        c.w.gateOf(p).close();
        c.zero(offsetOf(p.host.nr - 1));
      };
      const wasAlive: boolean[] = [];
      c.w.onWrite = (p, _, io): void => {
        if (io.offset !== SUPER_AT || p.parent === null) return;
        const [old] = stalled;
        // Before its first commit, no structure but the lost block names the leader.
        if (old === undefined && !isRecorded) stall(p.parent);
        if (old !== undefined && old !== p.parent) wasAlive.push(old.alive());
      };
      if (isRecorded) {
        await c.mount(...all);
        const { leader } = c;
        stall(c.at(leader).process);
        await c.write(leader + 1, 'after');
      } else {
        await c.w.run(Promise.any(all.map((slot) => SimMount.start(c.w.host(slot + 1), c.v))));
      }
      const what = `seed ${seed}, ${slots} slots, ${isRecorded ? '' : 'not '}recorded`;
      t.equal(wasAlive[0], false, `${what}: fenced before the next server writes`);
      t.strictSame(c.fenced, stalled.map((p) => p.host.nr - 1), 'no other host is fenced');
    }
  }
});

void t.test('when readable blocks prove that no other slot has led', (t) => {
  const of = (...slots: [elect: number, fence: number, term: number][]): SlotBlock[] =>
    slots.map(([elect, fence, term], slot) => {
      const block = F.QuorumBlock.read(viewOf(new Uint8Array(F.QuorumBlock.size)), 0);
      [0, term, elect, fence].forEach((n, kind) => {
        (block.events[kind] as F.QuorumBlockEvent).term = n;
      });
      return { slot, block };
    });
  t.ok(accountsForAllTerms(of([1, 0, 1], [0, 0, 1]), 3, 1), 'the first term');
  t.ok(accountsForAllTerms(of([6, 0, 6], [5, 5, 6]), 3, 6), 'the term after a fencing');
  t.ok(accountsForAllTerms(of([7, 0, 7], [6, 5, 7]), 3, 7), 'a known leader in between');
  t.notOk(accountsForAllTerms(of([7, 0, 7], [5, 5, 7]), 3, 7), 'a term without a known leader');
  t.notOk(accountsForAllTerms(of([6, 0, 6], [5, 5, 7]), 3, 6), 'a vote in a later term');
  t.notOk(accountsForAllTerms(of([6, 0, 6], [5, 5, 6]), 5, 6), 'a minority');
  t.notOk(accountsForAllTerms(of([6, 5, 6]), 2, 6), 'two slots');
  t.end();
});
