/**
 * A lost log leaf hides that a file was deleted and that its data blocks went to a new file. The
 * old extents are then neither free nor mapped by anything that the repair can see.
 */
import t from 'tap';
import { BLOCK_LG_SIZE, BLOCK_MAGIC_BTREE, BLOCK_SM_SIZE, INODE_INDEX_ZONE, ROOT_INO } from
  '../../host/core/format.js';
import { VolumeEditor } from '../lib/damage.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import { SimWorld } from '../lib/simworld.js';
import { compare, contentsOf } from './oracle.js';
import { MERGE_WAIT_MS, addRecord, pairOf } from './volumes.js';

/** Offset of the zone of the first item in a leaf. */
const FIRST_ZONE = 81;
const dataOf = (text: string): Buffer => Buffer.alloc(2 * BLOCK_SM_SIZE - 100, text);

void t.test('reallocated data blocks', async (t) => {
  const w = new SimWorld(1);
  const v = await simVolume(w, { dataBytes: 2 ** 30 });
  let m = await w.run(SimMount.start(w.host(1), v));
  const archive = async (name: string): Promise<number> => {
    const ino = await m.kernel.writeFile(ROOT_INO, name, dataOf(name));
    await m.kernel.open(ino);
    await addRecord(m, ino, dataOf(name));
    m.kernel.release(ino);
    return ino;
  };
  const [intact, reused] = [await w.run(archive('intact')), await w.run(archive('reused'))];
  const old = await w.run(m.kernel.writeFile(ROOT_INO, 'old', dataOf('old')));
  await w.run(m.unmount());
  const { blocks } = (await contentsOf(v.meta)).files.get(old) ?? {};
  m = await w.run(SimMount.start(w.host(1), v));
  await w.clock.advance(MERGE_WAIT_MS);
  await w.run(m.kernel.unlink(ROOT_INO, 'old'));
  m.kernel.forgetAll();
  await w.clock.advance(MERGE_WAIT_MS);
  const secret = await w.run(m.kernel.writeFile(ROOT_INO, 'secret', dataOf('secret')));
  await w.run(m.unmount());
  const base = pairOf(v);
  const before = await contentsOf(base.meta);
  t.strictSame(before.files.get(secret)?.blocks, blocks, 'the new file has the old blocks');

  // Lose the log tree and all its older copies.
  const { fsRoot } = new VolumeEditor(base.meta, base.data).sb();
  for (const blkno of base.meta.written) {
    const block = Buffer.from(base.meta.peek(blkno * BLOCK_LG_SIZE, BLOCK_LG_SIZE));
    const isItemLeaf = block.readUInt32LE(4) === BLOCK_MAGIC_BTREE
      && block[FIRST_ZONE] === INODE_INDEX_ZONE;
    if (isItemLeaf && blkno !== fsRoot.ref.blkno) {
      base.meta.poke(blkno * BLOCK_LG_SIZE, new Uint8Array(BLOCK_LG_SIZE));
    }
  }

  const [[blkno] = [0]] = before.files.get(reused)?.blocks ?? [];
  base.data.poke(blkno * BLOCK_SM_SIZE, Buffer.alloc(BLOCK_SM_SIZE, 'secret'));

  const pair = base.fork();
  const report = await pair.repair();
  const after = await contentsOf(pair.meta);
  t.strictSame(report.losses.filter((l) => l.kind === 'unverified'),
    [{ kind: 'unverified', ino: old, paths: ['/old'], newPath: `/lost+found/#${old}` }]);
  t.strictSame(compare(before, after, report, { leaves: [], hasHiddenFlip: false }).violations, []);

  t.match(after.files.get(intact),
    { links: [{ dir: ROOT_INO }], blocks: before.files.get(intact)?.blocks },
    'a file that matches its archive checksum stays in place and online');
  t.strictSame(after.files.get(reused)?.blocks, [], 'one that does not goes offline');
  t.match(after.files.get(intact), { uid: 0, mode: 0o100600 }, 'a chmod may be lost');

  const archived = base.fork();
  await archived.repair({ isAllArchived: true });
  t.strictSame((await contentsOf(archived.meta)).files.get(old)?.blocks, [], 'offline if archived');

  const kept = base.fork();
  const { losses } = await kept.repair({ keepsUnverified: true, keepsPermissions: true });
  t.strictSame(losses.filter((l) => l.kind === 'unverified' && l.ino !== reused),
    [{ kind: 'unverified', ino: old, paths: ['/old'] }], 'reported even if it stays');
  t.match((await contentsOf(kept.meta)).files.get(old),
    { links: [{ dir: ROOT_INO }], blocks, mode: 0o100644 });
});
