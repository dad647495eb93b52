/**
 * A rebuild with more search entries than one block or one log file holds. Spec: srch.md 2.
 */
import { isDeepStrictEqual } from 'node:util';
import t from 'tap';
import { BLOCK_LG_SIZE, SRCH_LOG_BLOCK_LIMIT, SrchFile, SuperBlock } from
  '../../host/core/format.js';
import { Reporter } from '../../host/tools/check/report.js';
import { checkSrch } from '../../host/tools/check/srch.js';
import { walkContext } from '../../host/tools/check/walk.js';
import { BlockOut } from '../../host/tools/rewrite/out.js';
import { SrchBuilder } from '../../host/tools/rewrite/srch.js';
import { VolumeEditor, viewOf } from '../lib/damage.js';
import { MemDevice } from '../lib/memdevice.js';
import { OverlayDevice } from '../lib/overlay.js';
import { entriesOf } from '../lib/srchfiles.js';
import { seededRandom } from '../lib/treespace.js';

t.test('search entries fill several log files', async (t) => {
  const meta = new OverlayDevice(new MemDevice('meta', 2 ** 30));
  const out = new BlockOut(7n, seededRandom(1), {
    write: (blkno, block) => meta.write(blkno * BLOCK_LG_SIZE, block),
  });
  // Large differences make long entries, about 2,500 in a block.
  const entries = Array.from({ length: 44_000 }, (_, i) => {
    const hash = BigInt.asUintN(64, BigInt(i + 1) * 0x9e3779b97f4a7c15n);
    return { hash, ino: hash >> 1n, id: hash >> 2n };
  });
  const builder = new SrchBuilder(out);
  for (const entry of entries) builder.add(entry);
  const srchRoot = builder.finish();
  await out.drain();

  const files = new VolumeEditor(meta, meta).readNode(srchRoot.ref.blkno).items
    .map((i) => SrchFile.read(viewOf(i.value), 0));
  t.strictSame(files.map((f) => f.blocks), [SRCH_LOG_BLOCK_LIMIT, 2]);
  t.ok(isDeepStrictEqual(files.flatMap((f) => entriesOf(meta, f)), entries), 'all are stored');
  const report = new Reporter(10);
  const none = SuperBlock.read(new DataView(new ArrayBuffer(SuperBlock.size)), 0);
  const sb = { ...none, hdr: { ...none.hdr, fsid: 7n }, srchRoot, totalMetaBlocks: out.nextBlkno };
  checkSrch(walkContext(meta, sb, { report }), []);
  t.strictSame(report.findings, []);
});
