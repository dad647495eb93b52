/**
 * Devices that fail while a mount works on them: single operations, or all of some kind
 * for a while.
 *
 * During the fault, calls may block, or return EIO and change nothing. Nothing that succeeded may
 * be lost or corrupted, and commits are retried until they succeed. When the devices recover, work
 * continues without a remount and `check` is clean. A power cut after the unmount must lose
 * nothing.
 */
import { checkVolume } from '../../host/tools/check.js';
import type { DeviceIo, Fate } from '../lib/sim_device.js';
import { asScoutfsError } from '../../host/observe/errors.js';
import { seeded } from '../lib/core.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import type { SimVolume } from '../lib/simmount.js';
import { SimWorld } from '../lib/simworld.js';
import { adopt, differences, readMount } from './compare.js';
import { Model } from './model.js';
import type { PowerOptions } from './power.js';
import { Violation } from './power.js';
import { HIDDEN_XATTRS, Work } from './workload.js';

const GIB = 2 ** 30;
/** Longer than a server that stopped needs to be back. */
const RECOVERED_MS = 60_000;

export interface FailFigures {
  seeds: number;
  failed: number;
  calls: number;
}

/** Which operations fail, and how many in a hundred of them. */
interface Fault {
  readonly kinds: ReadonlySet<DeviceIo['kind']>;
  readonly devices: ReadonlySet<string>;
  readonly percent: number;
  readonly durationMs: number;
  /** At most so many. */
  readonly most: number;
  /** What was written before a failed flush is gone; else the device keeps trying. */
  readonly loses: boolean;
}

function drawFault(below: (n: number) => number): Fault {
  const kinds = [['read'], ['write'], ['flush'], ['write', 'flush'], ['read', 'write', 'flush']] as
    const;
  const devices = [['meta'], ['data'], ['meta', 'data']] as const;
  const once = below(2) === 0;
  return {
    kinds: new Set(kinds[below(kinds.length)]), devices: new Set(devices[below(devices.length)]),
    percent: once ? 5 : [30, 100][below(2)] ?? 100,
    durationMs: [5, 500, 5000, 20_000][below(4)] ?? 5,
    most: once ? 1 : Infinity, loses: below(2) === 0,
  };
}

/** One seed. @throws Violation */
export async function failingRun(seed: number, figures: FailFigures,
  o: Pick<PowerOptions, 'fsyncs' | 'volume'> = {}): Promise<void> {
  const below = seeded(Math.imul(seed, 48_271));
  for (let i = 0; i < 5; i++) below(2);
  const at = `failing seed ${seed}`;
  const w = new SimWorld(seed, { latencyMaxMs: below(3) });
  const v = await simVolume(w, { dataBytes: 8 * GIB, ...o.volume });
  const m = await w.run(SimMount.start(w.host(1), v, { options: 'orphan_scan_delay_ms=2000' }));
  const model = new Model(adopt(await readMount(w, m, HIDDEN_XATTRS), new Map()));
  figures.seeds += 1;
  try {
    for (let round = 0; round < 3; round++) {
      const fault = drawFault(below);
      startFault(v, fault, below, figures);
      const work = new Work(m, model, {
        below, ops: 10 + below(40), workers: 1 + below(5), failing: true, fsyncs: o.fsyncs === true,
      });
      const done = work.run();
      await w.clock.advance(fault.durationMs);
      v.meta.faults = null;
      v.data.faults = null;
      await w.run(done);
      await w.clock.advance(below(2) === 0 ? 0 : RECOVERED_MS);
      await w.run(work.sync());
      for (const n of work.done.values()) figures.calls += n;
      work.close();
      const bad = differences(await readMount(w, m, HIDDEN_XATTRS), model.now, new Set());
      if (bad.length > 0) throw new Violation(['the tree is wrong', ...bad].join('\n    '));
      if (m.broken !== null) throw new Violation(`the mount broke: ${m.broken.message}`);
    }
    await w.run(m.unmount());
  } catch (e) {
    throw new Violation(`${at}: ${asScoutfsError(e).stack ?? ''}`);
  }
  w.powerCut();
  const again = await w.run(SimMount.start(w.host(1), v));
  const lost = differences(await readMount(w, again, HIDDEN_XATTRS), model.now, new Set());
  if (lost.length > 0) {
    throw new Violation([`${at}: lost after the unmount`, ...lost].join('\n    '));
  }
  await w.run(again.unmount());
  const { findings } = await checkVolume(v.meta, v.data);
  const wrong = [...findings.map((f) => `${f.id}: ${f.message}`), ...v.meta.violations,
    ...v.data.violations];
  if (wrong.length > 0) throw new Violation([`${at}: check`, ...wrong].join('\n    '));
}

function startFault(v: SimVolume, t: Fault, below: (n: number) => number,
  figures: FailFigures): void {
  let left = t.most;
  for (const d of [v.meta, v.data]) {
    d.faults = (io): Fate => {
      if (left === 0 || !t.kinds.has(io.kind) || !t.devices.has(d.path)) return 'do';
      if (below(100) >= t.percent) return 'do';
      left -= 1;
      figures.failed += 1;
      return io.kind === 'flush' && t.loses ? 'lose' : 'fail';
    };
  }
}
