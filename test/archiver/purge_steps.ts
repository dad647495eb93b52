/** What the scripted tests of `archive purge` share with the simulation of years. */
import assert from 'node:assert/strict';
import type { Effects } from '../../host/archiver/store/context.js';
import { Context } from '../../host/archiver/store/context.js';
import { collect } from '../../host/archiver/targets/target.js';
import type { Step } from './memory_target.js';
import { MemoryTarget } from './memory_target.js';
import type { SimVolume } from './sim_volume.js';

/** Runs a command on memory targets, and kills it after so many steps that write. */
export async function killedAfter<T>(steps: number, effects: Effects & { volume: SimVolume },
  work: (ctx: Context) => Promise<T>): Promise<T | 'killed'> {
  const { volume } = effects;
  let left = steps;
  let onKill = (): void => undefined;
  const killed = new Promise<'killed'>((resolve) => { onKill = () => { resolve('killed'); }; });
  const step = async (op: string): Promise<void> => {
    if (/^(?:put|delete|abort|setxattr|removexattr|unlink)\b/.test(op)) left--;
    if (left >= 0) return;
    volume.kill();
    onKill();
    await new Promise(() => undefined);
  };

  const ctx = await Context.open({ ...effects, openTarget(spec) {
    const target = effects.openTarget(spec);
    assert(target instanceof MemoryTarget);
    return Object.assign(Object.create(target) as MemoryTarget, { async onStep(each: Step) {
      await target.onStep?.(each);
      await step(each.op);
    } });
  } });
  volume.onStep = step;
  try {
    return await Promise.race([killed, work(ctx)]);
  } finally {
    ctx.stop.stop();
    volume.kill();
  }
}

/** The tar files on these targets, by `TARGET KEY`, whether or not a ledger names them. */
export async function decodedContainers(ctx: Context,
  targets: readonly Pick<MemoryTarget, 'name' | 'objects'>[]): Promise<Map<string, Buffer>> {
  const found = new Map<string, Buffer>();
  for (const { name, objects } of targets) {
    const codec = ctx.targets.find(name)?.codec;
    for (const [key, { bytes }] of [...objects].filter(([each]) => each.startsWith('c/'))) {
      const chunks = (async function* () { yield Buffer.from(bytes); })();
      found.set(`${name} ${key}`, await collect(codec?.decode(chunks) ?? chunks));
    }
  }
  return found;
}
