/**
 * Repair and its devices: a data device that has lost data, an outdated super block, a mistaken
 * mkfs, and other hosts that use the volume meanwhile. The oracle is docs/repair.md.
 */
import { join } from 'node:path';
import t from 'tap';
import { BLOCK_LG_SIZE, BLOCK_SM_SIZE, DATA_DEV_START_BLKNO, QUORUM_BLKNO, QUORUM_EVENT_BEGIN,
  ROOT_INO, SUPER_BLKNO, SuperBlock } from '../../host/core/format.js';
import { checkBlock } from '../../host/disk/block.js';
import { changeFormatVersion } from '../../host/tools/change_format_version.js';
import { changeQuorumConfig } from '../../host/tools/change_quorum_config.js';
import { checkVolume } from '../../host/tools/check.js';
import { mkfs } from '../../host/tools/mkfs.js';
import { configuredSlots } from '../../host/disk/quorum_slots.js';
import { readOnlyDevice } from '../../host/disk/read_only.js';
import type { RepairOptions, RepairReport } from '../../host/tools/repair.js';
import { probeOutdated } from '../../host/tools/repair/newer.js';
import { readOfflineSuper, readSupers } from '../../host/disk/super.js';
import type { Device } from '../../host/env/device.js';
import { OwnQuorumBlock } from '../../host/server/quorum/own_block.js';
import { viewOf } from '../../host/util/bytes.js';
import { dumpTo, loadFrom } from '../lib/dumps.js';
import { MemDevice } from '../lib/memdevice.js';
import { OverlayDevice } from '../lib/overlay.js';
import { tempDir } from '../lib/shared.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import { SimWorld } from '../lib/simworld.js';
import { seededRandom } from '../lib/treespace.js';
import { Disk, Pair } from './disk.js';
import { contentsOf } from './oracle.js';
import { knownOf } from './property_damage.js';
import { MERGE_WAIT_MS, pairOf } from './volumes.js';

const SUPER_OFFSET = SUPER_BLKNO * BLOCK_SM_SIZE;
const DATA_BYTES = 64 << 20;
const FILES = 12;
const FALLOC_FL_KEEP_SIZE = 1;
const NOW = { sec: 1_800_000_000, nsec: 0 };

interface Made {
  pair: Pair;
  /** The super block after each fsync and each unmount. */
  supers: Uint8Array[];
  /** The byte offset after the last data of the volume. */
  dataEnd: number;
}

/** Each mount replaces the files of the one before. File `i` has `contents(i)`. */
async function volume(contents: (i: number) => Uint8Array, mounts = 1, fmtVers = 2): Promise<Made> {
  const w = new SimWorld(mounts);
  const v = await simVolume(w, { dataBytes: DATA_BYTES, fmtVers });
  const supers: Uint8Array[] = [];
  const keep = (): void => { supers.push(pairOf(v).meta.peek(SUPER_OFFSET, BLOCK_SM_SIZE)); };
  for (let n = 0; n < mounts; n++) {
    const m = await w.run(SimMount.start(w.host(1), v));
    await w.clock.advance(n === 0 ? 0 : MERGE_WAIT_MS);
    await w.run((async () => {
      for (let i = 0; i < FILES; i++) {
        if (n > 0) await m.kernel.unlink(ROOT_INO, `f${i}`);
        await m.kernel.writeFile(ROOT_INO, `f${i}`, contents(i));
        if (i % 4 < 3) continue;
        await m.kernel.fsync(ROOT_INO);
        keep();
      }
    })());
    await w.run(m.unmount());
    keep();
  }
  v.meta.flushSync();
  v.data.flushSync();
  const dataEnd = (Math.max(...v.data.writtenUnits) + 1) * BLOCK_SM_SIZE;
  return { pair: pairOf(v), supers, dataEnd };
}

const text = (i: number): Uint8Array => new Uint8Array(5000 + 701 * i).fill(65 + i);
const aligned = (i: number): Uint8Array => new Uint8Array(2 * BLOCK_SM_SIZE).fill(65 + i);
const pathsOf = ({ losses }: RepairReport): string[] => losses.flatMap((l) => l.paths).sort();
const idsOf = async ({ meta, data }: Pair): Promise<string[]> =>
  (await checkVolume(meta, data, { readsFreeBlocks: true })).findings.map((f) => f.id);

function changed(base: Pair, change: (pair: Pair) => void): Pair {
  const pair = base.fork();
  change(pair);
  return pair;
}

/** @returns the files that are named before the refusal */
async function refused(pair: Pair, message: RegExp, opts: Partial<RepairOptions> = {}):
    Promise<string[]> {
  const named: string[] = [];
  const onPlan = (r: RepairReport): void => { named.push(...r.damage.map((f) => f.path ?? '')); };
  await t.rejects(pair.repair({ onPlan, ...opts }), { message });
  t.equal(pair.power.operations, 0, 'nothing was written');
  return named.sort();
}

/** The files that lack some of their bytes on the first `endBytes` of the data device. */
function cutFiles({ data }: Pair, endBytes: number): string[] {
  const bytes = data.peek(0, endBytes).subarray(DATA_DEV_START_BLKNO * BLOCK_SM_SIZE);
  return Array.from({ length: FILES }, (_, i) => i)
    .filter((i) => bytes.filter((b) => b === 65 + i).length < text(i).length)
    .map((i) => `/f${i}`).sort();
}

const base = await volume(text);
const erase = (from: number, fill = 0) => ({ data }: Pair): void => {
  data.poke(from, new Uint8Array(base.dataEnd - from).fill(fill));
};

await t.test('a data device without the volume\'s data is refused', async (t) => {
  const garble = ({ data }: Pair): void => {
    data.poke(SUPER_OFFSET, new Uint8Array(2 * BLOCK_SM_SIZE).fill(7));
  };
  await refused(changed(changed(base.pair, erase(0)), garble), /appears to be blank/);
  await refused(changed(base.pair, erase(0, 7)), /does not hold the data/);
  await refused(changed(base.pair, (pair) => {
    pair.data.poke(0, new Uint8Array((DATA_DEV_START_BLKNO + 3) * BLOCK_SM_SIZE));
    garble(pair);
  }), /overwritten with other data/);
  const blocks = (await volume(aligned)).pair;
  await refused(changed(blocks, garble), /no file shows whose data/);
  await refused(changed(blocks, erase(SUPER_OFFSET + BLOCK_SM_SIZE)), /only zeros/);
  const flipped = changed(blocks, ({ data }) => {
    data.poke(SUPER_OFFSET, data.peek(SUPER_OFFSET, BLOCK_SM_SIZE).fill(1, 2000, 2001));
  });
  t.match(await flipped.repair(), { status: 'repaired' }, 'remains of its super block identify it');

  const afterSuper = SUPER_OFFSET + BLOCK_SM_SIZE;
  const all = cutFiles(base.pair, afterSuper);
  t.strictSame(await refused(changed(base.pair, erase(afterSuper)), /only zeros/), all);
  t.strictSame(await refused(changed(base.pair, erase(afterSuper, 7)),
    new RegExp(`other data.*--data-overwritten ${base.dataEnd}\\b`)), all);
  t.strictSame(await refused(changed(base.pair, erase(0)), /only zeros/, { dataOverwrittenBytes: 0 }),
    all, 'a size that is too small does not excuse the rest');
});

await t.test('files past the end of a short device are listed, and can be discarded', async (t) => {
  const endBytes = base.dataEnd - 5 * BLOCK_SM_SIZE;
  const cut = cutFiles(base.pair, endBytes);
  t.ok(cut.length > 0 && cut.length < FILES);
  const short = (): Pair => {
    const { meta, data, power } = base.pair.fork();
    return new Pair(meta, new Disk(new OverlayDevice(data, endBytes), new Set(), power));
  };
  for (const make of [short, () => changed(base.pair, erase(endBytes))]) {
    t.strictSame(await refused(make(), new RegExp(`--data-truncated ${endBytes}\\b`)), cut);
    for (const [isAllArchived, kind] of [[false, 'removed'], [true, 'offline']] as const) {
      const pair = make();
      const report = await pair.repair({ dataTruncatedBytes: endBytes, isAllArchived });
      t.strictSame(pathsOf(report), cut);
      t.ok(report.losses.every((l) => l.kind === kind));
      t.strictSame(await idsOf(pair), []);
      t.equal((await pair.repair()).status, 'consistent');
    }
  }
});

await t.test('preallocated blocks past the end are no loss', async (t) => {
  const w = new SimWorld(1);
  const v = await simVolume(w, { dataBytes: DATA_BYTES });
  const m = await w.run(SimMount.start(w.host(1), v));
  const ino = await w.run(m.kernel.writeFile(ROOT_INO, 'file', text(0)));
  await w.run(m.kernel.fallocate(ino, FALLOC_FL_KEEP_SIZE, 1 << 20, 32 << 20));
  await w.run(m.unmount());
  const { meta, data } = pairOf(v);
  const pair = new Pair(meta, new Disk(new OverlayDevice(data, 16 << 20), new Set(), meta.power));
  t.strictSame(await refused(pair, /no file has data past its end/), []);
  t.match(await pair.repair({ dataTruncatedBytes: 16 << 20 }), { status: 'repaired' });
  t.strictSame(await idsOf(pair), []);
});

await t.test('files of zeros are kept', async (t) => {
  const { pair } = await volume((i) => (i < FILES - 1 ? text(i) : aligned(i).fill(0)));
  t.match(await pair.fork().repair(),
    { status: 'consistent', notes: [/f11/], doubtfulFileCount: 1 });
  t.equal((await base.pair.fork().repair()).doubtfulFileCount, 0);
  const last = await volume((i) => text(i).fill(i < FILES - 1 ? 65 : 0));
  t.match(await last.pair.repair(), { status: 'consistent', notes: [/f11/] });
  const odd = (await volume((i) => text(i).fill(0))).pair;
  await refused(odd.fork(), /if they do contain zeros, --accept-data/);
  t.match(await odd.fork().repair({ acceptsData: true }), { status: 'consistent' });
});

await t.test('an outdated super block', async (t) => {
  const { pair: newest, supers } = await volume(text, 3);
  const { files } = await contentsOf(newest.meta);
  const rolledBack = (block: Uint8Array): Pair =>
    changed(newest, ({ meta }) => { meta.poke(SUPER_OFFSET, block); });
  t.strictSame(await idsOf(newest), []);
  // The last three differ from the newest only as they would after a crash.
  for (const [i, block] of supers.slice(0, -3).entries()) {
    const pair = rolledBack(block);
    t.ok((await idsOf(pair)).includes('CHK_SUPER_OUTDATED'), `check notices super block ${i}`);
    t.match(await pair.repair({ isCrashed: false }), { status: 'repaired' });
    t.strictSame([(await contentsOf(pair.meta)).files, await idsOf(pair)], [files, []]);
  }
  const oldSuper = supers[7] ?? new Uint8Array(0);
  const old = rolledBack(oldSuper);
  const oldBlocks = [...(await knownOf(old)).places.values()].flat();
  const large = ({ meta }: Pair, blkno: number): Uint8Array =>
    meta.peek(blkno * BLOCK_LG_SIZE, BLOCK_LG_SIZE);
  const whole = old.fork();
  await whole.repair();
  for (let failsAt = 0; failsAt < whole.power.operations; failsAt += 3) {
    const pair = old.fork();
    Object.assign(pair.power, { failsAt, survives: () => failsAt % 2 === 0 });
    await pair.repair();
    pair.power.failsAt = Infinity;
    if (Buffer.compare(pair.meta.peek(SUPER_OFFSET, BLOCK_SM_SIZE), oldSuper) === 0) {
      t.ok(oldBlocks.every((b) => Buffer.compare(large(pair, b), large(old, b)) === 0),
        'what --keep-super would keep is unchanged');
    }
    await pair.repair();
    t.strictSame([(await contentsOf(pair.meta)).files, await idsOf(pair)], [files, []],
      `after a power failure at operation ${failsAt}`);
  }
  const twice = changed(whole, ({ meta }) => {
    meta.poke(SUPER_OFFSET, old.meta.peek(SUPER_OFFSET, BLOCK_SM_SIZE));
  });
  await twice.repair();
  t.strictSame((await contentsOf(twice.meta)).files, files, 'the super block of a repair is lost');
  const kept = old.fork();
  await kept.repair({ keepsSuper: true });
  t.strictSame([await contentsOf(kept.meta), await idsOf(kept)], [await contentsOf(old.meta), []]);
});

await t.test('a loaded dump is newer than the state that it replaces', async (t) => {
  const { dir, remove } = tempDir('scoutfs-repair');
  t.teardown(remove);
  const [path, now] = [join(dir, 'dump'), () => NOW];
  await dumpTo(path, base.pair.meta);
  const seqOf = async ({ meta }: Pair): Promise<number> => (await readOfflineSuper(meta)).sb.seq;
  const used = base.pair.fork();
  await loadFrom(path, used.meta, used.data, { force: true, clock: { now } });
  // So soon after a load, a repair moves the seq ahead of the clock.
  await used.repair({ slots: configuredSlots((await readOfflineSuper(used.meta)).sb.qconf.slots) });
  for (const hasSuper of [true, false]) {
    const pair = used.fork();
    if (!hasSuper) pair.meta.poke(SUPER_OFFSET, new Uint8Array(BLOCK_SM_SIZE));
    await loadFrom(path, pair.meta, pair.data, { force: true, clock: { now } });
    t.ok(await seqOf(pair) > await seqOf(used));
  }
});

await t.test('a crash before any super block write leaves none outdated', async (t) => {
  const w = new SimWorld(7);
  const v = await simVolume(w, { dataBytes: 16 * 2 ** 30, slots: 3 });
  const now = readOnlyDevice('meta', v.meta.sizeBytes, (at, buf) => { v.meta.peek(at, buf); });
  const write = v.meta.writeFor.bind(v.meta);
  const verdicts: (string | undefined)[] = [];
  v.meta.writeFor = async (user, offset, ...parts) => {
    if (offset === SUPER_OFFSET) {
      verdicts.push((await probeOutdated(now, (await readOfflineSuper(now)).sb, 64))?.message);
    }
    return write(user, offset, ...parts);
  };
  for (let n = 0; n < 2; n++) {
    const mounts = await w.run(Promise.all([1, 2].map((nr) => SimMount.start(w.host(nr), v))));
    await w.clock.advance(n * MERGE_WAIT_MS);
    await w.run(Promise.all(mounts.map(async ({ kernel }, m) => {
      for (let i = 0; i < 5; i++) {
        await kernel.fsync(await kernel.writeFile(ROOT_INO, `f${n}${m}${i}`, text(i)));
      }
    })));
    await w.run(Promise.all(mounts.map((m) => m.unmount())));
  }
  t.ok(verdicts.length > 20);
  t.strictSame(verdicts.filter((message) => message !== undefined), []);
});

await t.test('--output undoes a mistaken mkfs', async (t) => {
  const { files } = await contentsOf(base.pair.meta);
  const slots = configuredSlots((await readOfflineSuper(base.pair.meta)).sb.qconf.slots);
  for (const isBoth of [false, true]) {
    const pair = base.pair.fork();
    await mkfs(pair.meta, isBoth ? pair.data : new MemDevice('other', DATA_BYTES),
      { slots, force: true, allowSmallSize: true },
      { clock: { now: () => NOW }, random: seededRandom(9), remark: () => undefined });
    const formatted = pair.meta.peek(0, 2 * BLOCK_LG_SIZE);
    const output = new MemDevice('new', pair.meta.sizeBytes);
    t.match((await pair.repair({ output })).status, /^repaired/);
    const after = (await contentsOf(output)).files;
    t.strictSame([...after].slice(1), [...files].slice(1), 'all files are back');
    t.strictSame((await checkVolume(output, pair.data)).findings, []);
    t.strictSame(pair.meta.peek(0, 2 * BLOCK_LG_SIZE), formatted);
    await t.rejects(readSupers(pair.meta, pair.data), /uuid/, 'the empty volume cannot be mounted');
  }
});

await t.test('other hosts', async (t) => {
  const { sb } = await readOfflineSuper(base.pair.meta);
  const damaged = (): Pair => changed(base.pair, ({ meta }) => {
    meta.poke(sb.dataAlloc.root.ref.blkno * BLOCK_LG_SIZE, new Uint8Array(BLOCK_SM_SIZE));
  });
  const member = base.pair.fork();
  await new OwnQuorumBlock(member.meta, sb.hdr.fsid, 77n, 0).record(QUORUM_EVENT_BEGIN, 9, NOW);
  const begin = ({ meta }: Pair): void => {
    const offset = QUORUM_BLKNO * BLOCK_SM_SIZE;
    meta.poke(offset, member.meta.peek(offset, BLOCK_SM_SIZE));
  };
  let nowMs = 0;
  const clock = {
    now: () => NOW, monotonicMs: () => nowMs += 100, sleep: () => Promise.resolve(),
  };
  /** The checks of every mount, also upstream's: super.md 3. */
  const isMountable = ({ data }: Pair): boolean => {
    const block = data.peek(SUPER_OFFSET, BLOCK_SM_SIZE);
    t.equal(checkBlock(block, { blkno: SUPER_BLKNO }), null);
    return SuperBlock.read(viewOf(block), 0).totalDataBlocks * BLOCK_SM_SIZE <= data.sizeBytes;
  };
  /** Calls `fn` before the first write of a large block. @returns the later such writes */
  const duringWrites = (pair: Pair, fn: () => void): { count: number } => {
    const later = { count: -1 };
    const device: Device = pair.meta;
    device.writeParts = (offset, parts) => device.write(offset, Buffer.concat(parts));
    const write = pair.meta.write.bind(pair.meta);
    device.write = (offset, buf) => {
      if (buf.length >= BLOCK_LG_SIZE && ++later.count === 0) fn();
      return write(offset, buf);
    };
    return later;
  };

  const early = damaged();
  await refused(early, /another host has mounted/, { onPlan: () => { begin(early); } });

  const locked = damaged();
  const dataSuper = locked.data.peek(SUPER_OFFSET, BLOCK_SM_SIZE);
  let killed = locked;
  duringWrites(locked, () => {
    killed = changed(damaged(), ({ data }) => {
      data.poke(SUPER_OFFSET, locked.data.peek(SUPER_OFFSET, BLOCK_SM_SIZE));
    });
  });
  t.equal((await locked.repair({ clock })).status, 'repaired');
  t.strictSame(locked.data.peek(SUPER_OFFSET, BLOCK_SM_SIZE), dataSuper, 'no trace of the lock');
  t.notOk(isMountable(killed), 'no mount starts while blocks are written');
  await t.rejects(readSupers(killed.meta, killed.data), /locked.*run it again/);
  t.ok((await idsOf(killed)).includes('CHK_SUPER_LOCKED'));

  const alive = killed.fork();
  const beat = killed.fork();
  await beat.repair({ clock, onProgress: (step) => {
    if (step === 'verifying') beat.power.failsAt = 0;
  } });
  await refused(alive, /running on another host/, { clock: { ...clock, sleep: () => {
    alive.data.poke(SUPER_OFFSET, beat.data.peek(SUPER_OFFSET, BLOCK_SM_SIZE));
    return Promise.resolve();
  } } });
  t.equal((await killed.repair({ isCrashed: false })).status, 'repaired');
  t.ok(isMountable(killed), 'the next repair removes the lock of a killed one');

  const racing = damaged();
  const writes = duringWrites(racing, () => { begin(racing); });
  t.match(await racing.repair({ clock }), { status: 'not-repaired', reason: /another host/ });
  t.strictSame([writes.count, isMountable(racing)], [0, true], 'it stops at once, and unlocks');
});

await t.test('other offline commands stop when a member starts', async (t) => {
  const old = (await volume(text, 1, 1)).pair;
  const { sb } = await readOfflineSuper(old.meta);
  const commands: ((pair: Pair) => Promise<unknown>)[] = [
    ({ meta, data }: Pair) => changeFormatVersion(meta, data, 2),
    ({ meta }: Pair) => changeQuorumConfig(meta, configuredSlots(sb.qconf.slots)),
  ];
  for (const command of commands) {
    const [pair, member] = [old.fork(), old.fork()];
    await new OwnQuorumBlock(member.meta, sb.hdr.fsid, 77n, 0).record(QUORUM_EVENT_BEGIN, 9, NOW);
    const read = pair.meta.read.bind(pair.meta);
    // The member starts just after the command has found its slot unused.
    pair.meta.read = async (offset, buf) => {
      await read(offset, buf);
      if (offset !== SUPER_OFFSET) pair.meta.poke(offset, member.meta.peek(offset, buf.length));
    };
    t.match(await command(pair).catch((e: unknown) => e), { errno: 'EBUSY' });
    t.equal(pair.power.operations, 0, 'nothing was written');
  }
});
