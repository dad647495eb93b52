/** The agent's status, which probes no target, finds files whose only copy has a gap there. */
import t from 'tap';
import type { ArchiveStatus } from '../../host/archiver/commands/status.js';
import { StatusReader } from '../../host/archiver/commands/status.js';
import { REPAIR, encodeCopy, ledgerIds, ledgerPath, objectName, readLedger }
  from '../../host/archiver/state/ledger.js';
import { encodeJson } from '../../host/observe/archive/stored.js';
import type { Scene } from './scene.js';
import { AT_ONCE, ONE, ON_DEMAND } from './scene.js';
import { archived } from './scene_steps.js';

/** Records that each copy lacks all its members, and marks the containers for repair. */
function addGaps(s: Scene): Promise<void> {
  return s.with(async ({ volume }) => {
    for await (const id of ledgerIds(volume)) {
      await using file = await volume.openPath(ledgerPath(id));
      for (const copy of (await readLedger(volume, id))?.copies ?? []) {
        await file?.setXattr(objectName('copy', copy),
          encodeCopy({ ...copy, gaps: [[0, copy.size]] }));
      }
      await file?.setXattr(REPAIR, encodeJson({}));
    }
  });
}

function statusOf(s: Scene): Promise<ArchiveStatus> {
  s.cluster.commitAll();
  return s.with((ctx) => new StatusReader(ctx).read({}));
}

void t.test('a released file in a gap of its only copy', async (t) => {
  const s = await archived(ONE + AT_ONCE);
  t.hasStrict(await statusOf(s), { noData: { files: 0 } });

  await addGaps(s);
  t.hasStrict(await statusOf(s),
    { lost: { containers: 0 }, noData: { files: 1 }, uninspectedContainers: 0 });
});

void t.test('only 16 partial containers are searched, and the rest is counted', async (t) => {
  const s = await archived(ONE + ON_DEMAND);
  for (let nr = 1; nr < 18; nr++) {
    await s.write(`f${nr}`);
    await s.once();
  }

  await addGaps(s);
  t.hasStrict(await statusOf(s), { noData: { files: 0 }, uninspectedContainers: 2 });
});
