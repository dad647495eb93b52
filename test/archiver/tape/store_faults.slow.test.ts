/**
 * `scoutfs tape` on a faulty drive, with a stale index, and after mistakes of the operator: no live
 * object is erased, and status 66 needs evidence.
 */
import { spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { dirname, join } from 'node:path';
import type { Test } from 'tap';
import t from 'tap';
import type { TapeDrive } from '../../../host/env/tape.js';
import { TAPE_BLOCK_BYTES as BLOCK, TapeError } from '../../../host/env/tape.js';
import type { State } from '../../../host/tape/object_index.js';
import { ObjectIndex } from '../../../host/tape/object_index.js';
import { readState } from './fake.js';
import type { TapeRig } from './rig.js';
import { fakeDevices } from './rig.js';
import { KIB, MARKER, fails, keys, labelled, ok, place, put, reads } from './store_steps.js';

const healthy = { ...fakeDevices };
t.afterEach(() => { Object.assign(fakeDevices, healthy); });

/** Replaces methods of the drive for the rest of a test. `faults` gets the unchanged drive. */
function inject(faults: (drive: TapeDrive) => Partial<TapeDrive>): void {
  fakeDevices.openDrive = async (path) => {
    const drive = await healthy.openDrive(path);
    return Object.assign(Object.create(drive) as TapeDrive, faults(drive));
  };
}

/** Like the real driver, this passes one more block or mark while it examines the error. */
function injectBadBlocks(data: Buffer, blocks: number[]): void {
  const starts = blocks.map((i) => data.subarray(i * BLOCK, i * BLOCK + 16));
  inject((drive) => ({ read: async (buffer) => {
    const result = await drive.read(buffer);
    if (typeof result !== 'number' || !starts.some((s) => s.equals(buffer.subarray(0, 16)))) {
      return result;
    }
    await drive.read(buffer);
    throw new TapeError('medium', 'fake drive: medium error');
  } }));
}

async function readsRange(t: Test, rig: TapeRig, data: Buffer, offset: number, length: number):
Promise<void> {
  const got = await ok(rig, ['get', 'c/1', String(offset), String(length)]);
  t.ok(got.equals(data.subarray(offset, offset + length)), `${length} bytes at ${offset}`);
}

/** @returns a function that puts the present index back */
function backUpIndex(rig: TapeRig): () => void {
  fs.cpSync(rig.indexDir, `${rig.indexDir}.old`, { recursive: true });
  return () => {
    rig.deleteIndex();
    fs.renameSync(`${rig.indexDir}.old`, rig.indexDir);
  };
}

t.test('ranges before and after bad blocks are readable', async (t) => {
  const rig = await labelled({ cartridges: 1 });
  const data = await put(rig, 'c/1', 8 * BLOCK + 100);
  await put(rig, 'c/2');
  injectBadBlocks(data, [2, 4]);
  await readsRange(t, rig, data, 6 * BLOCK, 2 * BLOCK + 100);
  rig.resetCounters();
  await readsRange(t, rig, data, 5, 2 * BLOCK - 5);
  await readsRange(t, rig, data, 8 * BLOCK + 1, 1000);
  t.equal(rig.counters().operations, 0, 'the readable parts stay in the spool');
  for (const range of [[], [2 * BLOCK - 1, 2], [6 * BLOCK - 1, 2], [0, data.length]]) {
    const outcome = await rig.run(['get', 'c/1', ...range.map(String)]);
    fails(t, outcome, 66, /c\/1 in file \d+ of cartridge A00001 is unreadable/);
    t.equal(outcome.stdout.length, 0);
  }
  Object.assign(fakeDevices, healthy);
  await readsRange(t, rig, data, 2 * BLOCK, 10);
});

t.test('what follows a bad last block is not taken for the end of the object', async (t) => {
  const rig = await labelled({ cartridges: 1 });
  const data = await put(rig, 'c/1', 3 * BLOCK);
  await put(rig, 'c/2');
  injectBadBlocks(data, [2]);
  fails(t, await rig.run(['get', 'c/1', String(3 * BLOCK - 10), '10']), 66, /unreadable/);
  await readsRange(t, rig, data, BLOCK, BLOCK);
});

t.test('an unreadable label does not make intact data unreadable', async (t) => {
  const rig = await labelled({ cartridges: 1 });
  const data = await put(rig, 'c/1');
  for (const file of [(await place(rig, 'c/1'))[1] - 1, 0]) {
    rig.unload();
    rig.change((s) => { s.badFiles = [`A00001:${file}`]; });
    await reads(t, rig, 'c/1', data);
  }
  rig.unload();
  fails(t, await rig.run(['put', 'c/2'], data), 73, /no cartridge has room/);
});

t.test('one garbled read of a header does not give status 66', async (t) => {
  const rig = await labelled({ cartridges: 1 });
  const data = await put(rig, 'c/1');
  rig.unload();
  let faults = 0;
  inject((drive) => ({ read: async (buffer) => {
    const result = await drive.read(buffer);
    if (Buffer.from(buffer.subarray(0, KIB)).includes('"header"') && faults++ === 0) buffer.fill(0);
    return result;
  } }));
  await reads(t, rig, 'c/1', data);
  t.ok(faults > 0);
});

t.test('a scan continues after a long run of unreadable files', async (t) => {
  const rig = await labelled({ cartridges: 1 });
  for (let i = 0; i < 6; i++) await put(rig, `c/${i}`, 10);
  const data = await put(rig, 'c/6');
  const [, file] = await place(rig, 'c/1');
  rig.change((s) => { s.badFiles = Array.from({ length: 15 }, (_, i) => `A00001:${file - 1 + i}`); });
  inject((drive) => ({ spaceFiles: async (count) => {
    // Passing a single mark reads the file, as it does when the drive cannot locate the mark.
    const { file: at } = await drive.status();
    if (count === 1 && at !== null && at >= file - 1 && at < file + 14) {
      throw new TapeError('medium', 'fake drive: medium error');
    }
    await drive.spaceFiles(count);
  } }));
  rig.deleteIndex();
  fails(t, await rig.run(['scan']), 1, /A00001 has unreadable files/);
  t.strictSame(await keys(rig), ['c/0', 'c/6']);
  await reads(t, rig, 'c/6', data);
});

t.test('a place that the drive cannot pass ends the scan of that cartridge only', async (t) => {
  const rig = await labelled({ cartridges: 2, capacityBytes: 400 * KIB });
  for (let i = 0; i < 3; i++) await put(rig, `c/${i}`, 150 * KIB);
  const [, file] = await place(rig, 'c/1');
  let faultsLeft = 1;
  inject((drive) => ({ spaceFiles: async (count) => {
    const at = (await drive.status()).file ?? 0;
    const name = readState(rig.libraryDir).loaded?.name;
    if (name === 'A00001' && at <= file && at + count > file && faultsLeft-- > 0) {
      throw new TapeError('device', 'fake drive: cannot space: EIO');
    }
    await drive.spaceFiles(count);
  } }));
  rig.deleteIndex();
  await ok(rig, ['scan']);
  t.strictSame(await keys(rig), ['c/0', 'c/1', 'c/2'], 'a transient error loses nothing');
  faultsLeft = Infinity;
  rig.deleteIndex();
  fails(t, await rig.run(['scan']), 1, new RegExp(`A00001 is unreadable from file ${file} on`));
  t.strictSame(await keys(rig), ['c/0', 'c/2']);
});

t.test('a cartridge that a rebuild could not identify may hold any object', async (t) => {
  const rig = await labelled({ cartridges: 1, capacityBytes: 400 * KIB });
  const data = await put(rig, 'c/1');
  fails(t, await rig.run(['put', 'c/2'], data), 73, /no cartridge has room/);
  rig.insert('B00001');
  await ok(rig, ['label', 'B00001']);
  await ok(rig, ['put', 'c/2'], data);
  rig.deleteIndex();
  rig.change((s) => s.badFiles.push('B00001:0'));
  fails(t, await rig.run(['scan']), 1, /B00001 has an unreadable first block/);
  fails(t, await rig.run(['get', 'c/2']), 69, /B00001/);
  fails(t, await rig.run(['list', 'c/']), 75, /B00001/);
  rig.change((s) => { s.badFiles = []; });
  await ok(rig, ['scan', 'B00001']);
  await reads(t, rig, 'c/2', data);
});

t.test('a scan of a stale index names an absent cartridge that was labelled later', async (t) => {
  const rig = await labelled({ cartridges: 1, capacityBytes: 400 * KIB });
  await put(rig, 'c/0', 10);
  const restore = backUpIndex(rig);
  rig.insert('B00001');
  await ok(rig, ['label', 'B00001']);
  for (const key of ['c/1', 'c/2']) await put(rig, key);
  rig.remove('B00001');
  restore();
  fails(t, await rig.run(['scan']), 1, /B00001 was not read/);
  fails(t, await rig.run(['get', 'c/2']), 69, /B00001/);
});

t.test('label --force does not erase the last copy of a live object', async (t) => {
  const rig = await labelled({ cartridges: 1 });
  await put(rig, MARKER, 10);
  const restore = backUpIndex(rig);
  const data = await put(rig, 'c/1');
  const recording = rig.medium('A00001').files();
  const force = ['label', '--force', 'A00001'];
  fails(t, await rig.run(force), 77, /1 live object.*forget --force A00001/);
  restore();
  fails(t, await rig.run(force), 75, /older than cartridge A00001/);
  await ok(rig, ['scan']);
  await reads(t, rig, 'c/1', data);
  await ok(rig, ['delete', 'c/1']);
  fs.rmSync(join(rig.indexDir, 'cache'), { recursive: true });
  fails(t, await rig.run(force), 77, /1 live object.*scoutfs-archive.json/);
  t.strictSame(rig.medium('A00001').files(), recording);
  const marker = await ok(rig, ['get', MARKER]);
  await ok(rig, force);
  await reads(t, rig, MARKER, marker);
});

t.test('label --force does not erase the cartridge in another drive', async (t) => {
  const [rig, other] = [await labelled({ cartridges: 1 }), await labelled({ cartridges: 1 })];
  await put(other, 'c/1');
  const recording = other.medium('A00001').files();
  rig.unload();
  rig.insert('B00001');
  fakeDevices.openDrive = () => healthy.openDrive(join(other.libraryDir, 'nst0'));
  fails(t, await rig.run(['label', '--force', 'B00001']), 75, /name the same drive/);
  t.ok(Buffer.concat(other.medium('A00001').files()).equals(Buffer.concat(recording)));
});

t.test('a put counts although a forgotten cartridge had higher sequence numbers', async (t) => {
  const rig = await labelled({ cartridges: 2 });
  // As after a write from a node whose clock is a day ahead.
  const path = join(rig.indexDir, 'state.json');
  const state = JSON.parse(fs.readFileSync(path, 'utf8')) as State;
  Object.assign(state.cartridges[0] ?? {}, { sequence: (Date.now() + 86_400_000) * 1000 });
  fs.writeFileSync(path, JSON.stringify(state));
  await put(rig, 'c/1');
  await ok(rig, ['forget', '--force', 'A00001']);
  await reads(t, rig, 'c/1', await put(rig, 'c/1'));
});

t.test('put writes no block below the minimum of a drive, and ends with a flush', async (t) => {
  const rig = await labelled({ cartridges: 1 });
  let isFlushed = false;
  inject((drive) => ({
    write: async (block) => {
      if (block.length < 4) throw new TapeError('device', 'fake drive: EINVAL');
      t.ok(block.length <= BLOCK);
      isFlushed = false;
      await drive.write(block);
    },
    writeFileMark: async (flush) => {
      await drive.writeFileMark(flush);
      isFlushed = flush;
    },
  }));
  for (const size of [BLOCK + 1, 2 * BLOCK + 3]) {
    const data = await put(rig, `c/${size}`, size);
    t.ok(isFlushed);
    await reads(t, rig, `c/${size}`, data);
  }
});

t.test('writes continue elsewhere if the drive cannot pass an interrupted record', async (t) => {
  const rig = await labelled({ cartridges: 2 });
  const data = await put(rig, 'c/1');
  const medium = rig.medium('A00001');
  const end = medium.length;
  medium.write(end, Buffer.from('cut off by a power loss'));
  inject((drive) => ({ spaceFiles: async (count) => {
    const { loaded, position } = readState(rig.libraryDir);
    if (loaded?.name === 'A00001' && count > 0 && position > end) {
      throw new TapeError('device', 'fake drive: cannot space: EIO');
    }
    await drive.spaceFiles(count);
  } }));
  for (let i = 0; i < 2; i++) fails(t, await rig.run(['put', 'c/2'], data), 75, /cannot space/);
  await put(rig, 'c/2');
  t.equal((await place(rig, 'c/2'))[0], 'A00002');
  await reads(t, rig, 'c/1', data);

  inject(() => ({ read: () => Promise.reject(new TapeError('device', 'fake drive: EIO')) }));
  for (let i = 0; i < 3; i++) fails(t, await rig.run(['put', 'c/3'], data), 75, /EIO/);
  Object.assign(fakeDevices, healthy);
  t.equal((await rig.run(['put', 'c/3'], data)).status, 0, 'a broken drive closes no cartridge');
});

t.test('label --force does not erase an unscanned cartridge under another name', async (t) => {
  const rig = await labelled({ cartridges: 2, hasChanger: false });
  const data = await put(rig, 'c/1');
  rig.insertInDrive('A00001');
  await put(rig, 'c/2');
  rig.deleteIndex();
  fails(t, await rig.run(['scan']), 1, /A00002 was not read/);
  rig.insertInDrive('A00002');
  fails(t, await rig.run(['label', '--force', 'NEW']), 77, /A00002 has not been scanned/);
  await ok(rig, ['scan']);
  await reads(t, rig, 'c/1', data);
});

t.test('forget drops the objects of a cartridge after state.json was rebuilt', async (t) => {
  const rig = await labelled({ cartridges: 2, capacityBytes: 400 * KIB });
  for (const key of ['c/1', 'c/2']) await put(rig, key);
  rig.remove('A00001');
  fs.rmSync(join(rig.indexDir, 'state.json'));
  fails(t, await rig.run(['scan']), 1, /A00001 was not read/);
  await ok(rig, ['forget', '--force', 'A00001']);
  t.strictSame(await keys(rig), ['c/2']);
  fails(t, await rig.run(['get', 'c/1']), 66, /not found/);
});

t.test('a scan drops the objects that an overwrite has destroyed', async (t) => {
  const rig = await labelled({ cartridges: 1 });
  await put(rig, 'c/1');
  const { length } = rig.medium('A00001');
  await put(rig, 'c/2');
  rig.unload();
  rig.medium('A00001').write(length, Buffer.from('written with dd'));
  fails(t, await rig.run(['scan']), 1, /A00001 was overwritten/);
  t.strictSame(await keys(rig), ['c/1']);
});

t.test('a scan writes cached objects again whose record is bad', async (t) => {
  for (const fault of ['unreadable', 'corrupt', 'overwritten']) {
    const rig = await labelled({ cartridges: 2 });
    await put(rig, MARKER, 10);
    const { length } = rig.medium('A00001');
    const data = await put(rig, 'n/1', 100);
    const [marker, [, file]] = [await place(rig, MARKER), await place(rig, 'n/1')];
    rig.unload();
    if (fault === 'unreadable') {
      rig.change((s) => s.badFiles.push(`A00001:${file}`));
    } else if (fault === 'overwritten') {
      rig.medium('A00001').write(length, Buffer.from('written with dd'));
    } else {
      const path = join(rig.libraryDir, 'A00001.data');
      const recording = fs.readFileSync(path);
      fs.writeFileSync(path, recording.fill(0, recording.indexOf(data), recording.indexOf(data) + 99));
    }
    rig.change((s) => { s.writeProtected = rig.names; });
    t.match(await rig.run(['scan']), { status: 1, stderr: /n\/1.*write-protected/ }, fault);
    rig.change((s) => { s.writeProtected = []; });
    await rig.run(['scan']);
    if (fault === 'corrupt') t.equal((await rig.run(['scan'])).status, 0, 'it is reported once');
    t.strictSame(await place(rig, MARKER), marker, 'an intact object is not written again');
    rig.deleteIndex();
    await rig.run(['scan']);
    await reads(t, rig, 'n/1', data);
  }
});

t.test('label --force does not erase records that a scan could not read', async (t) => {
  const rig = await labelled();
  const data = await put(rig, 'c/1');
  const [name, file] = await place(rig, 'c/1');
  rig.deleteIndex();
  rig.change((s) => { s.badFiles = [`${name}:${file - 1}`, `${name}:${file + 1}`]; });
  t.equal((await rig.run(['scan'])).status, 1);
  fails(t, await rig.run(['label', '--force', name]), 77, /unreadable.*forget --force/);
  fails(t, await rig.run(['forget', name]), 77, /unreadable.*--force/);
  rig.change((s) => { s.badFiles = []; });
  await ok(rig, ['scan']);
  await reads(t, rig, 'c/1', data);
});

t.test('an interrupted label --force leaves the cached objects on tape', async (t) => {
  const force = ['label', '--force', 'A00001'];
  for (const cartridges of [2, 1]) {
    for (let after = 0, isDone = false; !isDone; after += after === 0 ? 1 : 4) {
      const rig = await labelled({ cartridges });
      const marker = await put(rig, MARKER, KIB);
      rig.change((s) => { s.crash = { after, how: 'kill' }; });
      isDone = spawnSync(rig.program, force).signal === null;
      rig.change((s) => { s.crash = null; });
      // Without a second cartridge, the next successful write restores them.
      if (cartridges === 1 && (await rig.run(['put', 'c/1'], marker)).status !== 0) {
        await ok(rig, force);
      }
      rig.deleteIndex();
      await rig.run(['scan']);
      await reads(t, rig, MARKER, marker);
    }
  }
});

const recordingOf = (rig: TapeRig): Buffer => fs.readFileSync(join(rig.libraryDir, 'A00001.data'));

t.test('label --force does not erase after a write error on another cartridge', async (t) => {
  const rig = await labelled({ cartridges: 2 });
  const marker = await put(rig, MARKER, KIB);
  rig.change((s) => { s.badFiles = ['A00002:2']; });
  const before = recordingOf(rig);
  fails(t, await rig.run(['label', '--force', 'A00001']), 75, /cannot write to cartridge A00002/);
  t.ok(recordingOf(rig).equals(before));
  await reads(t, rig, MARKER, marker);
});

t.test('label --force does not erase if the drive cannot read another cartridge', async (t) => {
  const rig = await labelled({ cartridges: 2 });
  await put(rig, MARKER, KIB);
  rig.change((s) => { s.badFiles = ['A00002:0']; });
  const before = recordingOf(rig);
  fails(t, await rig.run(['label', '--force', 'A00001']), 77, /A00002.*clean the drive/);
  t.ok(recordingOf(rig).equals(before));
});

t.test('label --force does not erase if the cache is lost while it moves objects', async (t) => {
  const rig = await labelled({ cartridges: 2 });
  for (const key of ['n/1', 'n/2']) await put(rig, key, KIB);
  const before = recordingOf(rig);
  // The journal of the first move is complete before the second object is read from the cache.
  const calls = t.capture(ObjectIndex.prototype, 'clearPending', async () => {
    fs.rmSync(join(rig.indexDir, 'cache'), { recursive: true });
  });
  fails(t, await rig.run(['label', '--force', 'A00001']), 75, /cache has lost n\/\d/);
  calls.restore();
  t.ok(recordingOf(rig).equals(before));
  await ok(rig, ['scan']);
  t.strictSame(await keys(rig), ['n/1', 'n/2']);
});

t.test('the only cartridge can be given up and labelled again', async (t) => {
  const rig = await labelled({ cartridges: 1 });
  await put(rig, MARKER, KIB);
  await put(rig, 'c/1');
  fails(t, await rig.run(['forget', '--force', 'A00001']), 73, /gave up the containers/);
  await ok(rig, ['label', '--force', 'A00001']);
  rig.deleteIndex();
  await ok(rig, ['scan']);
  t.strictSame(await keys(rig), [MARKER]);
});

t.test('an index inside an archived volume is refused', async (t) => {
  const rig = await labelled();
  fs.mkdirSync(join(dirname(rig.indexDir), '.scoutfs-archive'));
  fs.writeFileSync(join(dirname(rig.indexDir), '.scoutfs-archive', 'state'), '');
  fails(t, await rig.run(['status']), 78, /index is inside the archived volume .*; move it/);
});
