/**
 * Runs one command as a simulated process on the current volume: it supplies the effects, collects
 * the output, and kills the process at the point that the world asks for.
 */
import assert from 'node:assert/strict';
import type * as archiver from '../../../host/archiver.js';
import { HOUR_MS } from '../../../host/archiver/tuning.js';
import { randomFrom } from '../../../host/env/random.js';
import { asScoutfsError } from '../../../host/observe/errors.js';
import { makeLog } from '../../../host/observe/log.js';
import { seeded } from '../../lib/core.js';
import { memoryScratch } from '../catalogue/oracle.js';
import { KEYS, syncCodec } from '../codec_rig.js';
import { MemoryTarget } from '../memory_target.js';
import type { SimVolume } from '../sim_volume.js';
import type { World } from './world.js';
import { START_MS } from './world.js';

/** The identity file has every key that the nodes have had. */
const SECRETS = new Map([['/id', `${KEYS[0].identity}\n${KEYS[2].identity}`]]);

export type Effects = archiver.Effects & Omit<archiver.Recovery['effects'], 'err'> &
  { volume: SimVolume; err: (line: string) => void };

/** What the user of a command sees. */
export interface Outcome {
  /** A command that has refused or failed has printed an error, and exited with 1. */
  status: number | 'refused' | 'killed';
  lines: string[];
}

/** A bug, as opposed to an error that is meant for the user. */
function isCrash(e: unknown): boolean {
  return e instanceof TypeError || e instanceof RangeError || e instanceof ReferenceError ||
    /^(AssertionError|Error: simulation:)/.test(String(e));
}

function effectsOf(world: World, volume: SimVolume, lines: string[], onCall: () => void): Effects {
  const { clock, volume: { name: host } } = world;
  const pid = Math.floor((world.nowMs - START_MS) / 1000) * 16 + ++world.processes;
  const below = seeded(Math.imul(pid, 0x85ebca6b));

  const err = (line: string): void => {
    world.trace(`    ${line}`);
    lines.push(line);
  };

  const openTarget: Effects['openTarget'] = (spec) => {
    const storage = world.storage(spec.name);
    const target = storage.open(spec.name, (op, key) => {
      world.trace(`      ${op} ${spec.name} ${key}`);
      world.volume.isUsed = true;
      world.writes++;
      if (op !== 'put' || !/^n\/\d/.test(key)) return;

      world.volume.hasBase = true;
      world.hasWrittenPart = true;
    });
    assert(target instanceof MemoryTarget);

    const { onStep } = target;
    target.onStep = async (step) => {
      if (!volume.isKilled) await onStep?.(step);
      onCall();
      if (volume.isKilled) await new Promise(() => undefined);
    };
    return target;
  };

  return {
    volume, clock, err, openTarget,
    log: makeLog('info', (_, text) => { err(text); }),
    random: randomFrom((length) => Uint8Array.from({ length }, () => below(256))),
    process: { host, pid },
    uptime: () => ({ boot: host, ms: world.nowMs - START_MS }),
    codec: syncCodec(SECRETS),
    scratch: memoryScratch,
    tuning: { waiterIdlePollMs: 1000 },
    index: { scratch: memoryScratch, limits: {} },
  };
}

/** @param work returns the exit status */
export async function runProcess(world: World, commandLine: string,
  work: (effects: Effects) => Promise<number>): Promise<Outcome> {
  const { mount } = world;
  mount.cluster.skipsInos = world.skipsInos;

  const volume = mount.volume();
  const lines: string[] = [];
  world.trace(`  ${world.volume.name}: ${commandLine}`);

  // All changes of one system call count as one write.
  let isDirty = false;
  const dirty = mount.dirty.bind(mount);
  mount.dirty = (...args) => {
    isDirty = true;
    return dirty(...args);
  };

  let onKill = (): void => undefined;
  const killed = new Promise<'killed'>((resolve) => { onKill = () => { resolve('killed'); }; });
  const onCall = (): void => {
    if (isDirty) world.writes++;
    isDirty = false;
    if (world.writes < world.killAfter) return;
    volume.kill();
    onKill();
  };
  volume.onStep = onCall;

  const effects = effectsOf(world, volume, lines, onCall);
  const status = await world.clock.until(Promise.race([killed, work(effects)]), HOUR_MS)
    .catch((e: unknown) => {
      if (isCrash(e)) world.violate('crash or hang', `${commandLine}: ${(e as Error).stack}`);
      effects.err(asScoutfsError(e).message);
      return 'refused' as const;
    });

  volume.kill();
  mount.dirty = dirty;
  world.killAfter = Infinity;
  world.commit();
  world.trace(`    exit status: ${status}`);
  return { status, lines };
}
