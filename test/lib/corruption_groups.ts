/**
 * Consistent volumes in different states, and the corruption cases that apply to each.
 */
import { mkdirSync } from 'node:fs';
import { join } from 'node:path';
import type { Device } from '../../host/env/device.js';
import { openDevice } from '../../host/env/device.js';
import { BLOCK_CASES, SUPER_CASES } from '../tools/damage_blocks.js';
import { FS_CASES } from '../tools/damage_fs.js';
import { FREEING_CASES, FREE_CASES, LOG_CASES, MERGE_CASES, SRCH_CASES } from
  '../tools/damage_server.js';
import { VolumeEditor } from './damage.js';
import type { Case } from './damage.js';
import { OverlayDevice } from './overlay.js';
import { addCompactions, addFreeing, addMerge, addSamples } from './samples.js';
import type { Samples } from './samples.js';
import { tempDir, unpackFixture } from './shared.js';

export type Group = [name: string, editor: VolumeEditor, samples: Samples, cases: Case[]];

/** @param t closes and removes the volumes at its end */
export async function corruptionGroups(t: { teardown(fn: () => unknown): void }): Promise<Group[]> {
  const { dir, remove } = tempDir('scoutfs-damage');
  const open: Device[] = [];
  t.teardown(async () => {
    for (const d of open) await d.close();
    remove();
  });
  const load = async (name: string): Promise<VolumeEditor> => {
    mkdirSync(join(dir, name));
    const paths = unpackFixture(name, join(dir, name));
    const meta = await openDevice(paths.meta, { readOnly: true });
    const data = await openDevice(paths.data, { readOnly: true });
    open.push(meta, data);
    return new VolumeEditor(new OverlayDevice(meta), new OverlayDevice(data));
  };
  const wire = await load('wire-two-nodes');
  const samples = addSamples(wire);
  const crash = await load('dirty-crash');
  const none: Samples = { file: 0, link: 0, fifo: 0, dir: 0, subdir: 0, orphan: 0, blkno: 0 };
  const merging = wire.fork();
  addMerge(merging);
  const freeing = wire.fork();
  addFreeing(freeing);
  const compacting = wire.fork();
  addCompactions(compacting);
  return [
    ['super blocks', wire, samples, SUPER_CASES], ['blocks', wire, samples, BLOCK_CASES],
    ['file system', wire, samples, FS_CASES], ['free space', wire, samples, FREE_CASES],
    ['log trees of a crashed mount', crash, none, LOG_CASES],
    ['merges', merging, samples, MERGE_CASES], ['freeing', freeing, samples, FREEING_CASES],
    ['srch files', compacting, samples, SRCH_CASES],
  ];
}
