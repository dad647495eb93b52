/**
 * The set of metadata blocks that were ever written, which is the size of a sparse image, stops
 * growing when freed blocks are reused (decision 33).
 */
import t from 'tap';
import { BLOCK_LG_SIZE, ROOT_INO } from '../../host/core/constants.js';
import { checkVolume } from '../../host/tools/check.js';
import { nightly } from '../lib/mounted.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import { SimWorld } from '../lib/simworld.js';

/** Each mount takes a full list of blocks and returns what it has not used. */
const ROUNDS = nightly() ? 50 : 10;
const COMMITS = nightly() ? 100 : 1;
/** The server's two lists, the mount's list, a merge, and live blocks. */
const CIRCULATING_BLOCKS = 3 * 8185 + 1028 + 1000;

/** The highest block that is written, and the number of distinct ones. */
async function written(reuse: number): Promise<{ end: number; distinct: number }> {
  const w = new SimWorld(1);
  const v = await simVolume(w, { metaBytes: 1024 ** 4 });
  const blknos = new Set<number>();
  v.meta.begun = ({ kind, offset, bytes }): void => {
    for (let at = 0; kind === 'write' && at < bytes.length; at += BLOCK_LG_SIZE) {
      blknos.add(Math.floor((offset + at) / BLOCK_LG_SIZE));
    }
  };
  for (let round = 0; round < ROUNDS; round++) {
    const m = await w.run(SimMount.start(w.host(1), v, { options: `meta_reuse=${reuse}` }));
    const { ino } = await w.run(m.kernel.create(ROOT_INO, `file-${round}`));
    for (let n = 0; n < COMMITS; n++) {
      await w.run(m.kernel.setxattr(ino, 'user.n', Buffer.from(`${n}`)));
      await w.run(m.kernel.fsync(ino));
    }
    m.kernel.forgetAll();
    await w.run(m.unmount());
  }
  t.strictSame((await checkVolume(v.meta, v.data)).findings, []);
  return { end: [...blknos].reduce((a, b) => Math.max(a, b)), distinct: blknos.size };
}

const reused = await written(1);
t.ok(reused.end <= CIRCULATING_BLOCKS, `${reused.distinct} blocks written, up to ${reused.end}`);
const fresh = await written(0);
t.ok(fresh.end > 2 * CIRCULATING_BLOCKS, `without reuse ${fresh.distinct}, up to ${fresh.end}`);
