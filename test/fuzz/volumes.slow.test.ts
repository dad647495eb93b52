/**
 * A short run of the volume fuzzer, and tests that it detects failures. scripts/nightly does the
 * long run.
 */
import t from 'tap';
import { CRC_INIT, crc32c } from '../../host/core/crc32c.js';
import { BtreeItem, Inode, LogTrees, SuperBlock } from '../../host/core/format.js';
import { checkVolume } from '../../host/tools/check.js';
import { seeded } from '../lib/core.js';
import { VolumeEditor } from '../lib/damage.js';
import { nightly } from '../lib/mounted.js';
import { OverlayDevice } from '../lib/overlay.js';
import { SEEDED, reportTo, seedRange } from '../lib/seeds.js';
import { makeBases } from './bases.js';
import { fieldsOf } from './fields.js';
import { damageVolume } from './mutate.js';
import { WriteOracle } from './oracle.js';
import { fuzzVolumes, totalsText } from './volumes.js';

const SEEDS = seedRange(nightly() ? 20_000 : 20);
const BLOCK = 65536;

const made = makeBases();

t.setTimeout(nightly() ? 8 * 3600 * 1000 : 300_000);

t.test('corrupt volumes cause no crash or hang', SEEDED, async (t) => {
  const count = SEEDS.length;
  const totals = await fuzzVolumes(SEEDS[0] ?? 1, count, reportTo(t));
  t.strictSame(totals.failures, []);
  t.comment(totalsText(totals));
  t.equal(totals.cases, count, 'all of them');
  t.ok(totals.withFindings > totals.cases / 2, 'most of the corruption is seen by check');
  t.ok(totals.mounted > totals.cases / 4, 'many are mounted all the same');
});

t.test('the fields of a structure', (t) => {
  const at = (codec: Parameters<typeof fieldsOf>[0], name: string): [number, number][] =>
    fieldsOf(codec).filter((f) => f.name === name).map((f) => [f.off, f.len]);
  t.strictSame(at(Inode, 'nlink'), [[72, 4]]);
  t.strictSame(at(Inode, 'uid'), [[76, 4]]);
  t.strictSame(at(BtreeItem, 'valLen'), [[50, 2]]);
  t.strictSame(at(LogTrees, 'dataAvail.root.ref.blkno'), [[120, 8]]);
  t.strictSame(at(SuperBlock, 'nextIno'), [[80, 8]]);
  t.strictSame(at(BtreeItem, 'padding'), [[7, 1], [35, 5], [53, 3]]);
  t.equal(fieldsOf(SuperBlock).reduce((n, f) => n + f.len, 0), SuperBlock.size, 'all bytes');
  t.end();
});

t.test('base volumes and corruption', async (t) => {
  const bases = await made;
  for (const b of bases) {
    t.strictSame((await checkVolume(b.meta, b.data)).findings, [], `${b.name} is consistent`);
  }
  const kinds = new Set(bases.flatMap((b) => b.map.kinds));
  for (const kind of ['super', 'quorum', 'log parent', 'fs leaf item', 'log inode', 'fs symlink',
    'fs quota rule', 'alloc list', 'bloom', 'clients client', 'log_merge merge request',
    'freeing parent', 'srch parent', 'srch block', 'srch compaction', 'data_avail leaf']) {
    t.ok(kinds.has(kind), kind);
  }
  let changed = 0;
  for (let seed = 1; seed <= 40; seed++) {
    const base = bases[seed % bases.length];
    if (base === undefined) continue;
    const run = (): { v: VolumeEditor; lines: string[] } => {
      const v = new VolumeEditor(new OverlayDevice(base.meta), new OverlayDevice(base.data));
      return { v, lines: damageVolume(v, base.map, seeded(seed)) };
    };
    const { v, lines } = run();
    t.strictSame(run().lines, lines, `seed ${seed} does the same again`);
    if ((await checkVolume(v.meta, v.data)).findings.length > 0) changed += 1;
    const sealed = new Uint8Array(4096);
    v.meta.readSync(BLOCK, sealed);
    t.equal(new DataView(sealed.buffer).getUint32(0, true), crc32c(CRC_INIT, sealed.subarray(4)),
      'the super block checksum is valid');
  }
  t.ok(changed > 20, `check finds ${changed} of 40`);
});

t.test('the oracle detects forbidden writes', async (t) => {
  const base = (await made)[0];
  if (base === undefined) throw new Error('no base');
  const meta = base.meta.copy();
  const data = base.data.copy();
  const v = new VolumeEditor(new OverlayDevice(meta), new OverlayDevice(data));
  const inUse = v.sb().fsRoot.ref.blkno;
  const free = v.allocMeta();
  const oracle = new WriteOracle(meta, data);
  meta.writeSync(free * BLOCK, new Uint8Array(BLOCK));
  t.strictSame(oracle.violations, [], 'a free block may be written');
  meta.writeSync(inUse * BLOCK, new Uint8Array(BLOCK));
  meta.writeSync(15 * 4096, new Uint8Array(4096));
  data.writeSync(16 * 4096, new Uint8Array(4096));
  meta.writeSync(BLOCK, new Uint8Array(4096));
  t.match(oracle.violations, [/is not free/, /small metadata block 15/, /outside of the volume/,
    /fsid of the super block changes/]);
  oracle.end();
});

t.test('the oracle rereads a block that it has read during a write', async (t) => {
  const base = (await made)[0];
  if (base === undefined) throw new Error('no base');
  const meta = base.meta.copy();
  const editor = (): VolumeEditor =>
    new VolumeEditor(new OverlayDevice(meta), new OverlayDevice(base.data));
  const listBlkno = editor().allocMeta();
  const freedBlkno = editor().sb().fsRoot.ref.blkno;
  const commit = (): void => {
    const v = editor();
    v.editSuper((sb) => {
      sb.seq += 1;
      for (const { ref } of sb.serverMetaFreed) ref.blkno = listBlkno;
    });
    const block = new Uint8Array(4096);
    v.meta.readSync(BLOCK, block);
    meta.writeSync(BLOCK, block);
  };
  // A block list with one entry; alloc.md 1.2.
  const list = Buffer.alloc(BLOCK);
  list.writeUInt32LE(1, 52);
  list.writeUInt32LE(freedBlkno, 56);

  const oracle = new WriteOracle(meta, base.data.copy());
  commit();
  meta.writeSync(listBlkno * BLOCK, list);
  commit();
  meta.writeSync(freedBlkno * BLOCK, new Uint8Array(BLOCK));
  t.strictSame(oracle.violations, []);
});
