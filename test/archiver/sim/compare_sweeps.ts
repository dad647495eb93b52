/**
 * Checks that the sweep decides as its predecessor. Whenever an agent of a simulation starts a
 * sweep, volume and targets are copied twice, and each sweep runs on one copy.
 *
 *   node dist/test/archiver/sim/compare_sweeps.js FIRST SEEDS
 */
import { isDeepStrictEqual } from 'node:util';
import { Merger } from '../../../host/archiver/keeper/merge.js';
import { sweep } from '../../../host/archiver/reclaim/sweep.js';
import { Context } from '../../../host/archiver/store/context.js';
import { randomFrom } from '../../../host/env/random.js';
import { silentLog } from '../../../host/observe/log.js';
import { seeded } from '../../lib/core.js';
import { SimClock } from '../../lib/simclock.js';
import { MemoryTarget } from '../memory_target.js';
import type { SimVolume } from '../sim_volume.js';
import { loadManager } from './manager.js';
import { sweep as oldSweep } from './old_sweep.js';
import { simulate } from './world.js';

type Run = () => Promise<{ state: string[]; counts: Record<string, number> }>;

function copyOf(target: MemoryTarget): MemoryTarget {
  const copy = new MemoryTarget(target.name, target.cold);
  for (const [key, object] of target.objects) copy.objects.set(key, { ...object });
  const { failing, unmounted, corruptGets, capacityBytes } = target;
  return Object.assign(copy, { failing, unmounted, corruptGets, capacityBytes });
}

function prepare(from: Context, work: (ctx: Context) => Promise<number>): Run {
  const clock = new SimClock(from.clock.now().sec + 1);
  const cluster = (from.volume as SimVolume).mount.cluster.clone(clock);
  const all = (globalThis as unknown as { simTargets: Map<string, MemoryTarget> }).simTargets;
  const targets = new Map([...all].map(([name, target]) => [name, copyOf(target)]));
  const [uptime, below] = [from.uptime(), seeded(1)];
  const snapshot = (): string[] => [
    ...[...targets].flatMap(([name, { objects }]) => [...objects].map(([key, { bytes }]) =>
      `object ${name} ${key} ${bytes.length}`)),
    ...[...cluster.nodes.values()].flatMap(({ ino, xattrs }) => {
      const [path = ''] = cluster.pathsOf(ino);
      return /^\.scoutfs-archive\/(?!containers)/.test(path) ? [] : [`inode ${path}`,
        ...[...xattrs].map(([name, value]) => `xattr ${path} ${name} ${value.toString()}`)];
    }),
  ];
  return async () => {
    const before = new Set(snapshot());
    const outcome = await clock.until((async () => {
      await using ctx = await Context.open({ ...from.effects, clock, log: silentLog,
        volume: cluster.mount().volume(), uptime: () => uptime,
        random: randomFrom((length) => Uint8Array.from({ length }, () => below(256))),
        openTarget: ({ name }) => targets.get(name) as MemoryTarget });
      return await work(ctx) > 0 ? 'failures' : 'done';
    })(), 600_000).catch((e: unknown) => String(e));
    const after = new Set(snapshot());
    // The two repack in another order, so their random keys differ, and so do the times.
    const changes = [...[...before].filter((line) => !after.has(line)).map((line) => `- ${line}`),
      ...[...after].filter((line) => !before.has(line)).map((line) => `+ ${line}`
        .replace(/(?<=(object \S+ |copy\.\w+:)c\/\d+\.)[0-9a-f]{16}/, '')
        .replace(/"(since|written|verified|elapsed)":\d+|"encoding":.*/g, ''))].sort();
    const count = (pattern: RegExp): number => changes.filter((line) => pattern.test(line)).length;
    return { state: [outcome, ...changes], counts: { deleted: count(/^- object \S+ c\//),
      replaced: count(/^- xattr.*arc\.old\./), repacked: count(/^\+ object \S+ c\//),
      dead: count(/^\+ xattr.*arc\.dead/), needed: count(/^\+ xattr.*"needed"/),
      full: count(/xattr.*arc\.unneeded/), failing: Number(outcome !== 'done') } };
  };
}

const pairs: [Run, Run][] = [];
Object.assign(globalThis, { beforeSweep(from: Context) {
  pairs.push([prepare(from, (ctx) => oldSweep(ctx, new Merger(ctx, () => Promise.resolve()))),
    prepare(from, (ctx) => sweep(ctx))]);
} });
const manager = await loadManager([['reclaim/sweep.js', 'await ctx.checkOwner();',
  'globalThis.beforeSweep(ctx); await ctx.checkOwner();']]);
const [first = 1, seeds = 1] = process.argv.slice(2).map(Number);
const totals: Record<string, number> = { sweeps: 0, different: 0, violations: 0 };
const add = (name: string, n = 1): void => { totals[name] = (totals[name] ?? 0) + n; };
for (let seed = first; seed < first + seeds; seed++) {
  const { violations: [violation] } = await simulate(manager, { seed });
  if (violation !== undefined) console.log(`seed ${seed}: ${violation.check}: ${violation.text}`);
  add('violations', Number(violation !== undefined));
  for (const [nr, [runOld, runNew]] of pairs.splice(0).entries()) {
    const [old, now] = [await runOld(), await runNew()];
    add('sweeps');
    for (const [name, n] of Object.entries(old.counts)) add(name, n);
    if (isDeepStrictEqual(old.state, now.state)) continue;
    add('different');
    console.log(`seed ${seed}, sweep ${nr}:`, { old: old.state.filter((l) => !now.state.includes(l)),
      new: now.state.filter((l) => !old.state.includes(l)) });
  }
}
console.log(`${seeds} seeds: ${JSON.stringify(totals)}`);
process.exitCode = totals['different'] === 0 && totals['violations'] === 0 ? 0 : 1;
