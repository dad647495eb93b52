/**
 * Elections on a busy metadata device, where recording a term takes longer than an election timeout
 * for one or all members. A leader is still elected, and no host is fenced.
 */
import t from 'tap';
import { nightly } from '../lib/mounted.js';
import { seedRange } from '../lib/seeds.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import { installMemoryPool, releaseMemories } from './memory.js';
import { ClusterWorld } from './world.js';

const SEEDS = seedRange(nightly() ? 2 : 1);
const MOUNT_LIMIT_MS = 120_000;

/** Hosts that mount, those whose accesses are slow, and whether all crashed before. */
const CASES = {
  'two of two': { slots: 2, hosts: [1, 2], slow: [1, 2], crashed: false },
  'two of two, one slow': { slots: 2, hosts: [1, 2], slow: [2], crashed: false },
  'one of two, the other dead': { slots: 2, hosts: [1], slow: [1], crashed: true },
  'three of three': { slots: 3, hosts: [1, 2, 3], slow: [1, 2, 3], crashed: false },
  'two of three, one slow': { slots: 3, hosts: [1, 2], slow: [2], crashed: false },
};

/** @returns what went wrong */
async function elect(c: typeof CASES['two of two'], accessMs: number, seed: number) {
  const w = new ClusterWorld(seed);
  const v = await simVolume(w, { slots: c.slots });
  const mountAll = (hosts: number[]) => w.clock.until(
    Promise.all(hosts.map((nr) => SimMount.start(w.host(nr), v))), MOUNT_LIMIT_MS);
  const wrong: string[] = [];
  w.onFence = (host) => { wrong.push(`seed ${seed}: m${host} was well and fenced`); };
  if (c.crashed) for (const m of await mountAll([1, 2])) m.crash();
  for (const name of ['readFor', 'writeFor', 'flushFor'] as const) {
    const access = v.meta[name].bind(v.meta) as (...what: unknown[]) => Promise<void>;
    v.meta[name] = async (user: { name: string }, ...what: unknown[]) => {
      if (c.slow.some((nr) => user.name.includes(`@${nr}`))) await w.clock.sleep(accessMs);
      return access(user, ...what);
    };
  }
  await mountAll(c.hosts).catch((e: unknown) => { wrong.push(`seed ${seed}: ${String(e)}`); });
  releaseMemories();
  return wrong;
}

t.setTimeout(600_000);
installMemoryPool();
for (const [name, c] of Object.entries(CASES)) {
  t.test(name, async (t) => {
    for (const accessMs of [150, 400]) {
      const wrong = [];
      for (const seed of SEEDS) wrong.push(...await elect(c, accessMs, seed));
      t.strictSame(wrong, [], `${accessMs} ms for each access`);
    }
  });
}
