/**
 * The cases in which the offline plan refuses, or leaves the whole catalogue to the mount.
 */
import assert from 'node:assert/strict';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { OfflinePlan, Recovery, checkMetaSize, openTarget, readPolicy }
  from '../../../host/archiver.js';
import { Part, PartBuilder, partKey } from '../../../host/archiver/catalogue/part.js';
import { realTargetIo } from '../../../host/env/archive_io.js';
import { realClock as clock } from '../../../host/env/clock.js';
import { realRandom as random } from '../../../host/env/random.js';
import { realScratch, realSyncScratch } from '../../../host/env/scratch.js';
import { startThread } from '../../../host/env/thread.js';

const GIB = 2 ** 30;

export async function checkLimits(target: string): Promise<void> {
  const { policy } = readPolicy(Buffer.from(`targets: {near: {folder: ${target}}}`), 'policy');
  const open = (atMs?: number): Promise<Recovery> => Recovery.open({
    clock, random, scratch: realScratch, err: () => undefined,
    openTarget: (spec) => openTarget(spec, { clock, random, io: realTargetIo }),
  }, policy, null, { atMs, allowGaps: true });

  const planOf = async (freeBytes: number, atMs?: number): Promise<OfflinePlan | null> => {
    await using recovery = await open(atMs);
    const scratch = { ...realSyncScratch, freeBytes: () => Promise.resolve(freeBytes) };
    const planned = await OfflinePlan.make(recovery, { fmtVers: 2, scratch, startThread });
    await planned?.snapshot.close();
    planned?.plan.close();
    return planned?.plan ?? null;
  };

  await using recovery = await open();
  await using snapshot = await recovery.load();
  const plan = await planOf(GIB);
  assert.equal(plan?.nameCount, snapshot.size);
  assert.equal(plan.incompleteCount, 2);

  checkMetaSize(plan, 'DEVICE', 8 * GIB);
  assert.throws(() => { checkMetaSize(plan, 'DEVICE', 2 * GIB); },
    { message: /^DEVICE has 2\.0 GiB, but .* needs 2\.1 GiB: use a larger device$/ });
  await assert.rejects(planOf(1000), { message: /needs about .* of temporary files.*set TMPDIR/ });
  assert.equal(await planOf(GIB, Date.now()), null, 'an earlier time');

  const { archive, parts } = recovery.store;
  const id = parts.at(-2)?.id ?? '';
  const path = join(target, partKey(id));
  const intact = fs.readFileSync(path);

  const builder = new PartBuilder();
  builder.add('{"mode":"none"}');
  fs.writeFileSync(path, builder.finish(new Part(intact, archive, id).header));
  assert.equal(await planOf(GIB), null, 'a line without an inode number');

  fs.rmSync(path);
  assert.equal(await planOf(GIB), null, 'a missing part');
  fs.writeFileSync(path, intact);
}
