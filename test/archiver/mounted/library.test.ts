/**
 * The library's file calls on a real mount: xattrs, directory entries, temporary files, and
 * staging that keeps holes. `manage.test.ts` has the open mode `manage`.
 */
import { randomBytes } from 'node:crypto';
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { Filesystem } from '../../../host/api/filesystem.js';
import { realSyscalls } from '../../../host/env/os/syscalls.js';
import { CARRY } from '../../../host/fs/ioctl/carried.js';
import { openFile, openFilesystem } from '../../../host/index.js';
import { Rig, sh, skipWithoutFuse } from '../../lib/mounted.js';

const MIB = 1 << 20;
const BLOCK = 4096;

async function all<T>(found: AsyncIterable<T>): Promise<T[]> {
  const list: T[] = [];
  for await (const one of found) list.push(one);
  return list;
}

void t.test('library calls', { skip: skipWithoutFuse() }, async (tt) => {
  const rig = new Rig('library');
  tt.teardown(() => { rig.end(); });
  await rig.mkfs(undefined, 256 * MIB);
  rig.mount();
  const mount = await openFilesystem(rig.mnt);
  const p = (name: string): string => join(rig.mnt, name);
  const inoOf = (path: string | Buffer): bigint => fs.lstatSync(path, { bigint: true }).ino;

  await tt.test('xattrs of every type of inode', async (st) => {
    sh('touch file; mkdir dir; ln -s file link; mkfifo fifo; mknod device c 1 3', rig.mnt);
    const name = Buffer.from('trusted.\xff\n', 'latin1');
    const long = randomBytes(60_000);
    const cases = [['file', 'scan'], ['file', 'manage'], ['dir', 'manage'], ['.', 'r'],
      ['link', 'path'], ['fifo', 'path'], ['device', 'path']] as const;
    for (const [path, mode] of cases) {
      await using file = await mount.openFile(inoOf(p(path)), mode);
      st.equal(await file.getXattr(name), null, `${path}, ${mode}`);
      await st.rejects(file.setXattr(name, 'a', { replace: true }), { code: 'ENODATA' });
      await file.setXattr(name, '', { create: true });
      st.strictSame(await file.getXattr(name), Buffer.alloc(0));
      await st.rejects(file.setXattr(name, 'a', { create: true }),
        { code: 'EEXIST', message: /^setxattr "trusted\..*" failed on 'inode \d+': File exists/ });
      await file.setXattr(name, long, { replace: true });
      st.ok((await file.getXattr(name))?.equals(long));
      await file.setXattr('scoutfs.hide.mark', path);
      st.equal(sh(`getfattr -h --only-values -n scoutfs.hide.mark ${path}`, rig.mnt), path);
      st.strictSame(await file.listXattrs(), [name]);
      st.strictSame([await file.removeXattr(name), await file.removeXattr(name)], [true, false]);
    }
    await using file = await openFile(p('file'));
    st.equal(String(await file.getXattr('scoutfs.hide.mark')), 'file', 'no symlink was followed');
    await st.rejects(file.getXattr('scoutfs.hide.mark\0x'), { code: 'EINVAL' });
    await st.rejects(file.setXattr('user.a', '', { create: true, replace: true }),
      { code: 'EINVAL' });
    await using link = await openFile(p('link'), 'path');
    st.equal(String(await link.readLink()), 'file');
  });

  await tt.test('listings longer than the first buffer, many calls at once', async (st) => {
    fs.mkdirSync(p('many'));
    fs.writeFileSync(p('linked'), '');
    await using file = await openFile(p('linked'));
    const names = Array.from({ length: 400 }, (_, i) => `${i}`.padEnd(150, '.')).sort();
    const sorted = (list: Buffer[]): string[] => list.map(String).sort();
    for (const prefix of ['user.', 'scoutfs.hide.']) {
      await Promise.all(names.map((name) => file.setXattr(prefix + name, name)));
    }
    st.strictSame(sorted(await file.listXattrs()), names.map((n) => `user.${n}`));
    st.strictSame(sorted(await all(file.hiddenXattrs())), names.map((n) => `scoutfs.hide.${n}`));
    for (const name of names) fs.linkSync(p('linked'), p(`many/${name}`));
    const links = await all(mount.referringEntries(inoOf(p('linked'))));
    st.strictSame(sorted(links.map((e) => e.name)), [...names, 'linked']);
    await using dir = await openFile(p('many'));
    for (const listing of await Promise.all([all(dir.entries()), all(dir.entries())])) {
      st.strictSame(sorted(listing.map((e) => e.name)), names);
    }
  });

  await tt.test('directory entries', async (st) => {
    fs.mkdirSync(p('mixed'));
    sh('mkdir ...; ln -s x .l; mkfifo p; mknod c c 1 3; mknod b b 7 0; touch $\'\\xff\'',
      p('mixed'));
    await using dir = await mount.openFile(inoOf(p('mixed')), 'path');
    const entries = await all(dir.entries());
    st.strictSame(Object.fromEntries(entries.map((e) => [e.name.toString('latin1'), e.type])), {
      '...': 'directory', '.l': 'symlink', p: 'fifo', c: 'character_device', b: 'block_device',
      '\xff': 'file',
    });
    st.strictSame(entries.map((e) => e.ino),
      entries.map((e) => inoOf(Buffer.concat([Buffer.from(`${p('mixed')}/`), e.name]))));
    st.strictSame(await all(dir.entries(entries[1]?.next)), entries.slice(2));
    fs.writeFileSync(p('mixed/later'), '');
    st.strictSame((await all(dir.entries(entries.at(-1)?.next))).map((e) => String(e.name)),
      ['later'], 'new entries follow the former last one');
    await using file = await openFile(p('file'));
    await st.rejects(all(file.entries()), { code: 'ENOTDIR' });
  });

  await tt.test('staging from a temporary file', async (st) => {
    const bytes = randomBytes(2 * MIB + 5);
    fs.writeFileSync(p('moved'), bytes);
    await using file = await openFile(p('moved'), 'manage');
    const { dataVersion, metaSeq } = await file.stat();
    await file.sync();
    st.ok((await mount.stat()).committedSeq >= metaSeq, 'sync commits');
    await file.release({ dataVersion });
    await using temporary = await mount.createTemporaryFile();
    st.equal((await temporary.inode()).nlink, 0n);
    await temporary.write(bytes.subarray(MIB), BigInt(MIB));
    await temporary.write(bytes.subarray(0, MIB), 0);
    await file.moveFrom(temporary, { length: bytes.length, stage: dataVersion });
    const pieces = await all(file.read());
    st.ok(Buffer.concat(pieces).equals(bytes));
    st.strictSame(pieces.map((piece) => piece.buffer.byteLength), [MIB, MIB, 5]);
    st.ok(Buffer.concat(await all(file.read(3, MIB + 1))).equals(bytes.subarray(3, MIB + 4)));
    st.equal(Buffer.concat(await all(file.read(2 * MIB, MIB))).length, 5, 'a range past EOF');
  });

  await tt.test('small ioctls go through CARRY at once', async (st) => {
    const sent: number[] = [];
    await using counted = await Filesystem.open(rig.mnt, {
      ...realSyscalls,
      ioctl: (fd, cmd, ...rest) => {
        sent.push(cmd);
        return realSyscalls.ioctl(fd, cmd, ...rest);
      },
    });
    await using file = await counted.openFile(p('file'));
    await file.attributes();
    await all(file.hiddenXattrs());
    await all(counted.waiters());
    await all(counted.search('scoutfs.srch.none'));
    st.strictSame(sent, [CARRY, CARRY, CARRY, CARRY, CARRY]);
  });

  await tt.test('staging keeps holes', async (st) => {
    // More extents than one FIEMAP call returns, written zeros, and holes at both ends.
    const copy = Buffer.alloc(9 * MIB + 7);
    await using file = await mount.createTemporaryFile();
    for (let i = 0; i < 320; i++) {
      const at = MIB + 3 * i * BLOCK;
      if (i % 10 !== 0) copy.fill(i % 255 + 1, at + 1, at + BLOCK);
      await file.write(copy.subarray(at, at + BLOCK), at);
    }
    fs.ftruncateSync(file.fd, copy.length);
    const { dataVersion } = await file.stat();
    const blocks = async (): Promise<bigint[]> =>
      file.stat().then((s) => [s.onlineBlocks, s.offlineBlocks]);
    await file.release({ dataVersion });
    st.equal(await file.stage(copy, { dataVersion }), BigInt(copy.length));
    st.strictSame(await blocks(), [320n, 0n]);
    st.ok(Buffer.concat(await all(file.read())).equals(copy));
    const zeros = Buffer.alloc(BLOCK);
    await st.rejects(file.stage(zeros, { dataVersion: dataVersion + 1n }), { code: 'ESTALE' });
    await st.rejects(file.stage(zeros, { dataVersion, offset: 9 * MIB }), { code: 'EINVAL' });
    await st.rejects(file.stage(zeros, { dataVersion, offset: 1 }), { code: 'EINVAL' });
    await file.stage(Buffer.alloc(BLOCK, 1), { dataVersion });
    st.strictSame(await blocks(), [321n, 0n], 'data for a hole is not dropped');
  });

  await tt.test('a sparse file that is larger than the device', async (st) => {
    const copy = join(rig.dir, 'image');
    sh(`truncate -s 300M ${copy}; for at in 0 299; do head -c 1M /dev/urandom |
      dd of=${copy} bs=1M seek=$at conv=notrunc status=none; done; cp ${copy} ${p('image')}`);
    await using file = await openFile(p('image'));
    const { dataVersion } = await file.stat();
    rig.must('release', '-V', `${dataVersion}`, p('image'));
    rig.must('stage', '-V', `${dataVersion}`, copy, p('image'));
    const { onlineBlocks, offlineBlocks } = await file.stat();
    st.strictSame([onlineBlocks, offlineBlocks], [512n, 0n]);
    st.equal(sh(`cmp -n 2M ${copy} image && cmp -i 298M ${copy} image`, rig.mnt), '');
  });

  await tt.test('scoutfs stage rejects a bad copy before it stages anything', async (st) => {
    const bytes = randomBytes(2 * MIB + 10);
    fs.writeFileSync(p('film'), bytes);
    await using file = await openFile(p('film'), 'manage');
    const { dataVersion } = await file.stat();
    await file.release({ dataVersion });
    const copy = join(rig.dir, 'copy');
    const stage = ['stage', '-V', `${dataVersion}`];
    const refused = async (from: string, why: RegExp, ...options: string[]): Promise<void> => {
      const { status, err } = rig.scoutfs(...stage, from, p('film'), ...options);
      st.strictSame([status, err.includes(`'${from}'`)], [1, true]);
      st.match(err, why);
      st.equal((await file.stat()).onlineBlocks, 0n);
    };
    await refused(copy, /No such file/);
    await refused(rig.dir, /Is a directory/, '-l', '4096');
    await refused('/dev/null', /give --length/);
    await refused('/dev/null', /ended 4096 bytes early/, '-l', '4096');
    fs.writeFileSync(copy, Buffer.concat([bytes, Buffer.alloc(1)]));
    await refused(copy, /too long/);
    for (const length of [bytes.length - 1, MIB, 0]) {
      fs.writeFileSync(copy, bytes.subarray(0, length));
      await refused(copy, /too short/);
    }
    fs.writeFileSync(copy, bytes.subarray(0, MIB));
    await refused(copy, /too short/, '-l', '2M');
    rig.must(...stage, '-o', '0', copy, p('film'));
    fs.writeFileSync(copy, bytes.subarray(MIB));
    rig.must(...stage, '-o', '1M', copy, p('film'));
    st.equal((await file.stat()).offlineBlocks, 0n, 'parts can be staged with --offset');
    st.ok(fs.readFileSync(p('film')).equals(bytes));
  });

  await mount.close();
  rig.umount();
  tt.strictSame(rig.check(), [], 'check is clean');
});
