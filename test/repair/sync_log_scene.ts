/**
 * A crashed volume whose sync log has three records, each of which creates one file in /dir. The
 * first also deletes a file. The records are built from the items that a real commit stores.
 */
import { DATA_EXTENT_TYPE, ROOT_INO } from '../../host/core/format.js';
import { keyBytes } from '../../host/core/keys.js';
import { makeWalker } from '../../host/disk/tree.js';
import { checkVolume } from '../../host/tools/check.js';
import { repairVolume } from '../../host/tools/repair.js';
import type { RepairOptions, RepairReport } from '../../host/tools/repair.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import type { SimVolume } from '../lib/simmount.js';
import { SimWorld } from '../lib/simworld.js';
import { TestLog } from '../lib/sync_log.js';
import type { Put } from '../lib/sync_log.js';
import { seededRandom } from '../lib/treespace.js';

export const ENV = {
  random: seededRandom(7),
  clock: {
    now: () => ({ sec: 1_800_000_000, nsec: 0 }), monotonicMs: () => 0,
    sleep: () => Promise.resolve(),
  },
};

const contents = (text: string): Buffer => Buffer.from(text.repeat(1000));
export const copyOf = (v: SimVolume): SimVolume =>
  ({ meta: v.meta.copy({}), data: v.data.copy({}) });

/** The log trees' items by key, and the blocks that they map. */
function itemsOf({ meta, lt }: TestLog): { items: Map<string, Put>; mapped: number[] } {
  const [items, mapped] = [new Map<string, Put>(), [] as number[]];
  makeWalker(meta).btree(lt.itemRoot.ref, lt.itemRoot.height, { problem: () => undefined,
    block: (_, all) => {
      for (const { key, seq, flags, val } of all) {
        const value = flags !== 0 ? null
          : new Uint8Array(val.buffer, val.byteOffset, val.byteLength).slice();
        items.set(`${keyBytes(key).join()} ${seq} ${value?.join() ?? 'deleted'}`,
          (e, at) => e.putItem(at, keyBytes(key), Number(seq), value));
        if (key.type === DATA_EXTENT_TYPE && value !== null) mapped.push(val.getUint32(0, true));
      }
    } });
  return { items, mapped };
}

/** The simulation is deterministic, so all runs have the same `before`. */
async function run(names: string, continues = false):
    Promise<{ before: SimVolume; after: SimVolume; rid: bigint }> {
  const w = new SimWorld(1);
  const v = await simVolume(w, { syncLog: true });
  const { kernel: k, client, rid } =
    await w.run(SimMount.start(w.host(1), v, { background: false }));
  const { ino: dir } = await w.run(k.mkdir(ROOT_INO, 'dir'));
  for (const name of 'kx') await w.run(k.writeFile(dir, name, contents(name)));
  await w.run(client.trans.commit());
  const before = copyOf(v);
  await w.run(k.unlink(dir, 'x'));
  await w.clock.advance(500);
  for (const name of names) await w.run(k.writeFile(dir, name, contents(name)));
  await w.run(client.trans.commit());
  if (continues) await w.run(k.mkdir(ROOT_INO, 'later').then(() => client.trans.commit()));
  return { before, after: copyOf(v), rid };
}

/** `committed` has two more commits, newer data in file c, and the obsolete log. */
export async function scene(): Promise<{ crashed: SimVolume; committed: SimVolume; log: TestLog }> {
  const { before: crashed, after: committed, rid } = await run('abc', true);
  const log = await TestLog.open(crashed.meta, rid);
  const obsolete = new TestLog(committed.meta, log.sb, log.lt, log.location);
  const block = (text: string): Buffer => Buffer.concat([contents(text)], 4096);
  let old = itemsOf(log);
  for (const names of ['a', 'ab', 'abc']) {
    const next = await TestLog.open((await run(names)).after.meta, rid);
    const now = itemsOf(next);
    const blkno = now.mapped.at(-1) ?? 0;
    const puts: Put[] = [
      ...[...now.items].filter(([id]) => !old.items.has(id)).map(([, put]) => put),
      ...old.mapped.filter((b) => !now.mapped.includes(b))
        .map((b): Put => (e, at) => e.putExtent(at, 'free', b, 1)),
      (e, at) => e.putInodeCount(e.putExtent(at, 'alloc', blkno, 1), next.lt.inodeCountDelta),
      (e, at) => e.putData(at, blkno, block(names.slice(-1))),
    ];
    for (const one of [log, obsolete]) one.append(puts);
    old = now;
  }
  committed.data.writeSync((old.mapped.at(-1) ?? 0) * 4096, block('N'));
  return { crashed, committed, log };
}

export function repair(v: SimVolume, opts: Partial<RepairOptions> = {}): Promise<RepairReport> {
  const offsets = [...new Set(v.meta.writtenUnits.map((u) => (u >> 4) * 65536))]
    .sort((a, b) => a - b);
  return repairVolume(v.meta, v.data, { ...ENV, isCrashed: true, ...opts, nextData: (from) => {
    const offset = offsets.find((o) => o >= from);
    return offset === undefined ? null : [offset, offset + 65536];
  } });
}

/** Mounts a copy. @returns the last byte of each file, and the findings of a check afterwards */
export async function mountAndRead(image: SimVolume, keepsChanges = false): Promise<string> {
  const w = new SimWorld(2);
  const v = { meta: w.addDevice('meta', 0, image.meta), data: w.addDevice('data', 0, image.data) };
  const m = await w.run(SimMount.start(w.host(1), v, { background: false }));
  const dir = await w.run(m.kernel.lookup(ROOT_INO, 'dir'));
  let text = '';
  for (const name of 'kxabc') {
    const file = await w.run(m.kernel.lookup(dir?.ino ?? ROOT_INO, name));
    if (file !== null) text += Buffer.from(await w.run(m.kernel.read(file.ino, 999, 9))).toString();
  }
  await w.run(m.unmount());
  if (keepsChanges) image.meta.load(v.meta);
  return text + (await checkVolume(v.meta, v.data)).findings.map((f) => f.id).join();
}
