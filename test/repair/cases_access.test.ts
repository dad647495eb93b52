/**
 * A repair never widens access: ACLs that another mount wrote, and lost ACLs and modes.
 */
import t from 'tap';
import { BLOCK_LG_SIZE, LOG_TREES_ZONE, ROOT_INO } from '../../host/core/format.js';
import type { RepairReport } from '../../host/tools/repair.js';
import { VolumeEditor } from '../lib/damage.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import { SimWorld } from '../lib/simworld.js';
import { ACCESS_ACL, DEFAULT_ACL, TAG, aclValue } from './access.js';
import type { Pair } from './disk.js';
import { compare, contentsOf } from './oracle.js';
import type { Contents } from './oracle.js';
import { edited, repaired, zeroBlocks } from './scripted.js';
import { MERGE_WAIT_MS, pairOf } from './volumes.js';

const FATTR_MODE = 1;
const FATTR_OWNER = 6;
const FATTR_MTIME = 32;
const SECTOR_BYTES = 512;
/** Offset of the zone of the first item in a leaf. */
const FIRST_ZONE = 81;
const MARK_ID = Buffer.from('MARK').readUInt32LE();

/** Shares a file with some users. The owning group has no access, although the mask is rw. */
function sharedWith(firstId: number, users = 1): Buffer {
  return aclValue([[TAG.owner, 7],
    ...Array.from({ length: users }, (_, i): [number, number, number] => [TAG.user, 6, firstId + i]),
    [TAG.owningGroup, 0], [TAG.mask, 6], [TAG.other, 0]]);
}

/** `fill` works on two mounts. Their log trees are merged afterwards. */
async function merged(fill: (a: SimMount, b: SimMount) => Promise<void>): Promise<Pair> {
  const w = new SimWorld(1);
  const v = await simVolume(w, { dataBytes: 2 ** 30 });
  const options = 'meta_reuse=0';
  let a = await w.run(SimMount.start(w.host(1), v, { options }));
  const b = await w.run(SimMount.start(w.host(2), v, { slotNr: null }));
  await w.run(fill(a, b));
  for (const m of [b, a]) await w.run(m.unmount());
  a = await w.run(SimMount.start(w.host(1), v, { options }));
  await w.clock.advance(MERGE_WAIT_MS);
  await w.run(a.unmount());
  return pairOf(v);
}

async function pad({ kernel }: SimMount, prefix: string): Promise<void> {
  for (let i = 0; i < 150; i++) await kernel.writeFile(ROOT_INO, `${prefix}${i}`, Buffer.alloc(0));
}

/** Zeroes the sector or block with the first pattern, in each block that has all of them. */
async function repairWithout(base: Pair, patterns: (string | Buffer)[], unitBytes: number):
    Promise<{ report: RepairReport; after: Contents; violations: string[] }> {
  const pair = base.fork();
  for (const blkno of pair.meta.written) {
    const block = Buffer.from(pair.meta.peek(blkno * BLOCK_LG_SIZE, BLOCK_LG_SIZE));
    if (!patterns.every((pattern) => block.includes(pattern))) continue;
    const at = block.indexOf(patterns[0] ?? '');
    pair.meta.poke(blkno * BLOCK_LG_SIZE, block.fill(0, at - at % unitBytes,
      at - at % unitBytes + unitBytes));
  }
  const report = await pair.repair();
  const [before, after] = [await contentsOf(base.meta), await contentsOf(pair.meta)];
  const { violations } = compare(before, after, report, { leaves: [], hasHiddenFlip: false });
  return { report, after, violations };
}

for (const isReplaced of [false, true]) {
  void t.test(`an ACL that another mount has ${isReplaced ? 'replaced' : 'set'}`, async (t) => {
    let ino = 0;
    const base = await merged(async (a, b) => {
      await pad(a, 'before');
      ino = await a.kernel.writeFile(ROOT_INO, 'victim', Buffer.from('private'));
      await a.kernel.setattr(ino, { valid: FATTR_OWNER, uid: 1001, gid: 2001 });
      if (isReplaced) await a.kernel.setxattr(ino, ACCESS_ACL, sharedWith(1002));
      await pad(a, 'after');
      await b.kernel.lookup(ROOT_INO, 'victim');
      await b.kernel.setxattr(ino, ACCESS_ACL, sharedWith(MARK_ID));
      await a.kernel.setattr(ino, { valid: FATTR_MTIME, mtimeSec: 1 });
    });
    const found = await repairWithout(base, ['MARK', 'victim'], BLOCK_LG_SIZE);
    t.not(found.report.status, 'consistent');
    t.strictSame(found.violations, [], 'the other log tree is still in free space');
    const lost = await repairWithout(base, ['MARK'], BLOCK_LG_SIZE);
    t.strictSame(lost.violations, [], 'it is lost too');
    t.match(lost.report.losses.filter((l) => l.ino === ino),
      [{ kind: 'xattrs', restricted: { uid: 1001, gid: 2001, mode: 0o760 } }]);
  });
}

void t.test('a bad sector in a long xattr', async (t) => {
  const names = [ACCESS_ACL, DEFAULT_ACL, 'user.long'];
  const inos: number[] = [];
  const base = await merged(async ({ kernel: k }) => {
    for (const name of names) {
      const { ino } = await k.mkdir(ROOT_INO, `dir${inos.length}`);
      inos.push(ino);
      await k.setattr(ino, { valid: FATTR_OWNER, uid: 1001, gid: 2001 });
      await k.setxattr(ino, name, sharedWith(1002, 400));
    }
  });
  for (const [i, name] of names.entries()) {
    const { report, after, violations } = await repairWithout(base, [name], SECTOR_BYTES);
    t.strictSame(violations, [], name);
    t.strictSame(report.losses.map((l) => [l.kind, l.ino]), [['xattrs', inos[i]]]);
    t.match(after.files.get(inos[i] ?? 0),
      { uid: 1001, mode: name === 'user.long' ? 0o40755 : 0o40700 }, 'only an ACL restricts');
  }
});

void t.test("a lost chmod is reported beside a gap in another mount's log tree", async (t) => {
  const w = new SimWorld(1);
  const v = await simVolume(w, { dataBytes: 2 ** 30 });
  const options = 'meta_reuse=0';
  const a = await w.run(SimMount.start(w.host(1), v, { options }));
  const b = await w.run(SimMount.start(w.host(2), v, { options, slotNr: null }));
  const ino = await w.run(a.kernel.writeFile(ROOT_INO, 'victim', Buffer.from('private')));
  await w.run(a.kernel.fsync(ROOT_INO));
  await w.run(pad(b, 'other'));
  await w.run(b.kernel.fsync(ROOT_INO));
  const earlier = pairOf({ meta: v.meta.copy(), data: v.data.copy() });
  const keptRoot = new VolumeEditor(earlier.meta, earlier.data).sb().logsRoot.ref.blkno;

  // This transaction was opened first, so it is the last commit but has the lower seq.
  await w.run(a.kernel.setattr(ino, { valid: FATTR_MODE, mode: 0o600 }));
  await w.run(a.kernel.fsync(ROOT_INO));
  w.powerCut();

  const base = pairOf(v);
  const editor = new VolumeEditor(base.meta, base.data);
  const lostRoots = [...base.meta.written].filter((blkno) =>
    blkno !== keptRoot && editor.readBlock(blkno)[FIRST_ZONE] === LOG_TREES_ZONE);
  const otherLeaves = editor.logs().filter((lt) => lt.itemRoot.height > 1)
    .flatMap((lt) => editor.blocks(lt.itemRoot, 0));
  const after = await repaired(edited(base, zeroBlocks(...lostRoots, ...otherLeaves)));
  t.ok(after.lines.includes('outdated /victim'));
  t.equal(after.files.get(ino)?.mode, 0o100600);
});
