/**
 * Anonymous dumps are as consistent as the original, have the same structure, and contain no user
 * data.
 */
import { join } from 'node:path';
import { isDeepStrictEqual } from 'node:util';
import t from 'tap';
import {
  DIRENT_TYPE, DT_FIFO, Dirent, FS_ZONE, SYMLINK_TYPE, XATTR_TYPE, Xattr,
} from '../../host/core/format.js';
import { keyBytes } from '../../host/core/keys.js';
import { realSyncScratch } from '../../host/env/scratch.js';
import { checkVolume } from '../../host/tools/check.js';
import { compareKeys } from '../../host/tools/check/keys.js';
import { anonymized } from '../../host/tools/rewrite/anonymous.js';
import { Renamer } from '../../host/tools/rewrite/names.js';
import { openSource } from '../../host/tools/rewrite/source.js';
import { readOfflineSuper, readSupers } from '../../host/disk/super.js';
import type { Device } from '../../host/env/device.js';
import { openDevice } from '../../host/env/device.js';
import { compareKey, viewOf } from '../lib/damage.js';
import { dumpTo, loadFrom } from '../lib/dumps.js';
import { MemDevice } from '../lib/memdevice.js';
import { linkItems, xattrItems } from '../lib/samples.js';
import { skipWithoutZstd, tempDir, unpackFixture } from '../lib/shared.js';

/** What users have written on a volume. */
interface Words {
  names: string[];
  xattrs: string[];
  targets: string[];
}

async function wordsOf(meta: Device): Promise<Words> {
  const { sb } = await readOfflineSuper(meta);
  const words: Words = { names: [], xattrs: [], targets: [] };
  for (const { key, value } of openSource(meta, sb).items) {
    if (key[25] !== FS_ZONE) continue;
    const text = (from: number, to?: number): string =>
      Buffer.from(value.subarray(from, to)).toString('latin1');
    if (key[26] === DIRENT_TYPE) words.names.push(text(Dirent.size));
    if (key[26] === SYMLINK_TYPE) words.targets.push(text(0));
    if (key[26] === XATTR_TYPE && key[24] === 0) {
      words.xattrs.push(text(Xattr.size, Xattr.size + (value[2] ?? 0)));
    }
  }
  return words;
}

const lengths = (words: string[]): number[] => words.map((w) => w.length).sort((a, b) => a - b);

t.test('a volume of upstream', { skip: skipWithoutZstd() }, async (t) => {
  const { dir, remove } = tempDir('scoutfs-anonymous');
  t.teardown(remove);
  const old = await openDevice(unpackFixture('small-tree', dir).meta, { readOnly: true });
  t.teardown(() => old.close());
  const path = join(dir, 'dump');
  const { head } = await dumpTo(path, old, { anonymous: true });
  t.equal(head.anonymous, true);
  const [meta, data] = [new MemDevice('meta', old.sizeBytes), new MemDevice('data', 2 ** 30)];
  await loadFrom(path, meta, data);
  const [now, before] = [await checkVolume(meta, data), await checkVolume(old, data)];
  t.strictSame([now.findings, now.notes], [[], []], 'check is clean');
  for (const what of ['inodes', 'directories', 'entries', 'xattrs', 'extents'] as const) {
    t.equal(now.summary[what], before.summary[what], what);
  }
  const [sb, { sb: oldSb }] = [(await readSupers(meta, data)).meta, await readOfflineSuper(old)];
  t.not(sb.hdr.fsid, oldSb.hdr.fsid);
  const [was, is] = [await wordsOf(old), await wordsOf(meta)];
  for (const kind of ['names', 'xattrs', 'targets'] as const) {
    t.ok(lengths(is[kind]).join() === lengths(was[kind]).join(), `${kind} of the same lengths`);
  }
  const known = new Set(was.names.filter((name) => name.length > 3));
  t.strictSame(is.names.filter((name) => known.has(name)), [], 'no name is left');
  t.ok(is.targets.every((target) => /^[x/]*\0?$/.test(target)), 'no target is left');
  // A short name can be replaced by itself, or by another one that was there.
  const own = was.xattrs.filter((name) => name.replace(/^\w+\./, '').length > 3 &&
    !/^(system\.posix_acl_|security\.(selinux|capability))/.test(name));
  t.strictSame(own.filter((name) => is.xattrs.includes(name)), [], 'no name of an xattr is left');
});

t.test('many entries or xattrs of one inode are sorted in a scratch file', async (t) => {
  const count = 10_000;
  const items = Array.from({ length: count }, (_, i) => [
    ...xattrItems(2, i, `user.a long name ${i}`, Buffer.alloc(i % 100 === 0 ? 2000 : 4)),
    ...linkItems(2, `a long name ${i}`, 2 + i, 3, DT_FIFO).slice(0, 1),
  ]).flat().sort((a, b) => compareKey(a.key, b.key))
    .map(({ key, value }, seq) => ({ key: keyBytes(key), seq, value: Uint8Array.from(value) }));

  const files = { created: 0, open: 0 };
  const create = (): ReturnType<typeof realSyncScratch.create> => {
    const file = realSyncScratch.create();
    files.created++;
    files.open++;
    return { ...file, close() { files.open--; file.close(); } };
  };
  const anonymizedOf = (some: typeof items): typeof items => Array.from(
    anonymized({ items: some, inodeCount: 1, maxSeq: 0 }, new Uint8Array(32), { create }).items,
    ({ key, seq, value }) => ({ key: Uint8Array.from(key), seq, value: Uint8Array.from(value) }));

  // Each piece begins with a whole xattr, and is sorted in memory.
  const starts = items.flatMap(({ key }, i) => (key[24] === 0 ? i : [])).filter((_, i) => i % 1000 === 0);
  const wanted = starts.flatMap((start, i) => anonymizedOf(items.slice(start, starts[i + 1])))
    .sort((a, b) => compareKeys(viewOf(a.key), 0, viewOf(b.key), 0));
  t.strictSame([wanted.length, files.created], [items.length, 0]);

  t.ok(isDeepStrictEqual(anonymizedOf(items), wanted), 'the same items, in key order');
  t.strictSame(files, { created: 2, open: 0 });
});

t.test('replacements of names', async (t) => {
  const names = new Renamer(new Uint8Array(32).fill(7));
  const other = new Renamer(new Uint8Array(32).fill(8));
  const text = (bytes: Uint8Array): string => Buffer.from(bytes).toString('latin1');
  for (const length of [1, 2]) {
    const all: Uint8Array[] = [];
    for (let i = 0; i < 256 ** length; i++) {
      const name = Uint8Array.from({ length }, (_, k) => (i >> (8 * k)) & 255);
      if (!name.includes(0) && !name.includes(47) && !/^\.+$/.test(text(name))) all.push(name);
    }
    const some = all.filter((_, i) => length === 1 || i % 16 === 0);
    const got = new Set(some.map((name) => text(names.rename(1, name))));
    t.equal(got.size, some.length, `names of ${length} bytes stay different`);
    t.notOk([...got].some((name) => /^\.+$|[\0/]/.test(name) || name.length !== length),
      'and are names');
  }
  for (const name of ['ab', 'notes.txt', 'été', 'a longer name than that.txt', 'x'.repeat(255)]) {
    const bytes = Buffer.from(name);
    const now = text(names.rename(1, bytes));
    t.equal(now.length, bytes.length);
    t.equal(now, text(names.rename(1, bytes)), 'the same each time');
    t.not(now, text(names.rename(2, bytes)), 'another in another directory');
    t.not(now, text(other.rename(1, bytes)), 'another with another key');
    if (/^[\w.]+$/.test(name)) t.match(now, /^[\w.-]+$/, 'readable');
  }
});
