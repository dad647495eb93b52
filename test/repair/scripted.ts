/**
 * Steps that scripted repair tests share: make a volume, corrupt a copy, repair it and check it.
 */
import { deepStrictEqual, notStrictEqual } from 'node:assert';
import { BLOCK_LG_SIZE, BLOCK_SM_SIZE, SUPER_BLKNO } from '../../host/core/format.js';
import { checkVolume } from '../../host/tools/check.js';
import type { RepairOptions, RepairReport } from '../../host/tools/repair.js';
import { asScoutfsError } from '../../host/observe/errors.js';
import { VolumeEditor } from '../lib/damage.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import { SimWorld } from '../lib/simworld.js';
import type { Disk, Pair } from './disk.js';
import { contentsOf } from './oracle.js';
import type { Contents } from './oracle.js';
import { MERGE_WAIT_MS, pairOf } from './volumes.js';

/** One mount for each step. The changes of all but the last are merged into the fs tree. */
export async function volumeAfter(...steps: ((m: SimMount) => Promise<unknown>)[]): Promise<Pair> {
  const w = new SimWorld(1);
  // A repair takes time for each block of the device, but a mount needs a large one.
  const metaBytes = steps.length === 0 ? 100 << 20 : 6 * 2 ** 30;
  const v = await simVolume(w, { metaBytes, dataBytes: 64 << 20 });
  for (const [n, step] of steps.entries()) {
    const m = await w.run(SimMount.start(w.host(1), v, { options: 'meta_reuse=0' }));
    await w.clock.advance(n === 0 ? 0 : MERGE_WAIT_MS);
    await w.run(step(m));
    await w.run(m.unmount());
  }
  return pairOf(v);
}

export type Edit = (v: VolumeEditor, pair: Pair) => void;

export function edited(base: Pair, ...edits: Edit[]): Pair {
  const pair = base.fork();
  for (const edit of edits) edit(new VolumeEditor(pair.meta, pair.data), pair);
  pair.power.operations = 0;
  return pair;
}

export const zeroBlocks = (...blknos: number[]): Edit => (_, { meta }) => {
  for (const blkno of blknos) meta.poke(blkno * BLOCK_LG_SIZE, new Uint8Array(BLOCK_LG_SIZE));
};

export function zeroSuper(disk: Disk): void {
  disk.poke(SUPER_BLKNO * BLOCK_SM_SIZE, new Uint8Array(BLOCK_SM_SIZE));
}

/** `lines` has the kind and the paths of each loss. @throws unless the result passes `check` */
export async function repaired(pair: Pair, opts: Partial<RepairOptions> = {}):
Promise<Contents & { report: RepairReport; lines: string[] }> {
  const report = await pair.repair(opts);
  notStrictEqual(report.status, 'not-repaired', report.reason);
  const meta = opts.output ?? pair.meta;
  deepStrictEqual((await checkVolume(meta, pair.data)).findings, []);
  const lines = report.losses.map((l) => [l.kind, ...l.paths].join(' '));
  return { ...await contentsOf(meta), report, lines };
}

/** @returns why the repair stops. @throws if it has written anything */
export async function refusalOf(pair: Pair, opts: Partial<RepairOptions> = {}): Promise<string> {
  const reason = await pair.repair(opts)
    .then((r) => r.reason ?? r.status, (e: unknown) => asScoutfsError(e).message);
  deepStrictEqual(pair.power.operations, 0, `${reason}: the volume was written`);
  return reason;
}
