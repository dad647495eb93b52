/**
 * A file of the view has the bytes of its line, or fails. In these crafted archives, part N is
 * written at second N, and no ledger has piece hashes, as in those of the first releases.
 */
import { execFileSync } from 'node:child_process';
import { createHash } from 'node:crypto';
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { TABLE_PREFIX } from '../../../host/archiver/catalogue/index/table.js';
import { parsePolicy } from '../../../host/archiver/policy/parser.js';
import { Recovery } from '../../../host/archiver/restore/recovery.js';
import { objectName } from '../../../host/archiver/state/ledger.js';
import { CONFLICT } from '../../../host/archiver/state/record.js';
import { TargetError } from '../../../host/archiver/targets/target.js';
import { realRandom } from '../../../host/env/random.js';
import { fixturesDir, tempDir } from '../../lib/shared.js';
import { SimClock } from '../../lib/simclock.js';
import { DIR, deleted, line } from '../catalogue/crafted.js';
import { memoryScratch } from '../catalogue/oracle.js';
import { KEYS, syncCodec } from '../codec_rig.js';
import { MemoryTarget } from '../memory_target.js';
import { Archive, archived, file, recordOf, xattr } from '../restore/archive.js';
import { Reader, numbered, uncounted, watch } from './contents_rig.js';

const KIB = 1024;
const SMALL_PIECES = { effects: { tuning: { pieceBytes: 16 * KIB, smallBytes: 8 * KIB } } };
const ENCRYPTED = `, identity: /id, encrypt: [${KEYS[0].recipient}, ${KEYS[1].recipient}]`;
const named = (name: string): [number, string][] => [[1, name]];

t.test('only a copy of the same version is served, and the others fail at open', async (t) => {
  const a = new Archive(t);
  const [old, torn, odd] = await a.pack([a.near], 'old', 'torn', 'odd');
  const [lost] = await a.pack([a.near], 'lost');
  a.part([archived(3, named('never'), old), archived(9, named('unrecorded'), old)]);
  a.part([
    file(2, named('late'), 1, 4),
    file(3, named('never'), 2, 3, [recordOf(1, old)]),
    archived(4, named('lost'), lost),
    file(5, named('torn'), 1, 4, [recordOf(1, torn, { inconsistentMs: 1 })]),
    archived(6, named('conflict'), odd, { xattrs: [xattr(CONFLICT, '{"since":1,"kept":[]}')] }),
    file(7, named('reused'), 1, 4),
    file(8, named('rebuilt'), 1, 4),
    file(9, named('unrecorded'), 1, 3, [], { unrecorded: true }),
  ]);
  const [late, other] = await a.pack([a.near], 'late', 'else');
  a.part([archived(2, named('renamed'), late, { mtime: 7n }),
    file(3, named('never'), 3, 4, [recordOf(3, other)]),
    archived(7, named('reused'), other, { crtime: 99n })]);
  a.part([archived(8, named('rebuilt'), other, { mtime: 7n })], { previous: 0, base: 4 });
  a.near.objects.delete('c/2.00.tar');

  for (const isIndexed of [false, true]) {
    if (isIndexed) await a.index();
    const r = await Reader.ofArchive(t, a);
    t.equal(await r.cat('late', 2000), 'late');
    t.equal(await r.cat('unrecorded', 2000), 'old');
    for (const name of ['never', 'reused', 'rebuilt']) {
      t.match(await r.cat(name, 2000), /^open ENODATA: this version was not copied/, name);
    }
    t.match(await r.cat('lost', 2000), /^open ENODATA: .*target near: c\/2.00.tar not found/);
    t.match(await r.cat('torn', 2000), /^open ENODATA: .*while it was changing/);
    t.match(await r.cat('conflict', 2000), /^open EIO: .*may be corrupt/);
  }
});

t.test('a file whose ledger is not in the catalogue is left to restore', async (t) => {
  const a = new Archive(t);
  const [segment] = await a.pack([a.near], 'text');
  a.unwritten.clear();
  a.part([archived(2, named('f'), segment)]);

  const r = await Reader.ofArchive(t, a);
  t.match(await r.cat('f'), /^open ENODATA: .*names no copy of container 1; use .*restore/);
  await a.restore('f');
  t.strictSame(a.files(), { f: 'text' });
});

t.test('holes read as zeros, at any size', async (t) => {
  const a = new Archive(t);
  const data = numbered(12 * KIB);
  const [first] = await a.pack([a.near], data);
  const [second] = await a.pack([a.near], 'tail');
  const segments = [{ ...first, offset: 4 * KIB }, { ...second, offset: 64 * KIB }];
  const sparse = recordOf(1, first, { size: 64 * KIB + 4, segments });
  const size = 2n ** 62n + 5n;
  a.part([
    file(2, named('empty'), 1, 0),
    file(3, named('hole'), 1, 5000, [], { holes: [[0n, 8192n]] }),
    file(4, named('sparse'), 1, 70 * KIB, [sparse]),
    archived(5, named('punched'), first, { holes: [[4096n, 4096n]] }),
    file(6, named('huge'), 1, 0, [recordOf(1, second)], { size }),
  ]);

  const r = await Reader.ofArchive(t, a);
  t.equal(await r.cat('empty'), '');
  t.ok((await r.bytes('hole')).equals(Buffer.alloc(5000)));

  const expected = Buffer.alloc(70 * KIB);
  expected.set(data, 4 * KIB);
  expected.write('tail', 64 * KIB);
  const punched = Buffer.from(data).fill(0, 4096, 8192);
  for (const readBytes of [1000, 4096, 128 * KIB]) {
    t.ok((await r.readAll(await r.open('sparse'), readBytes)).equals(expected));
    t.ok((await r.readAll(await r.open('punched'), readBytes)).equals(punched));
  }
  t.ok((await r.bytes('sparse')).equals(expected), 'the hole was not punched into the cache');

  const huge = await r.open('huge');
  t.equal((await r.read(huge, 2, 4)).toString(), 'il\0\0');
  t.strictSame(await r.read(huge, size - 3n, 4096), Buffer.alloc(3));
  t.equal((await r.read(huge, size + 1n, 4096)).length, 0);
});

t.test('a corrupt copy gives way to another one, or to an error', async (t) => {
  const a = new Archive(t);
  const data = numbered(100 * KIB);
  const [small, large] = await a.pack([a.near, a.far], 'small', data);
  const [rotten, intact, again] = await a.pack([a.near], 'rotten', 'intact', 'again');
  a.part([archived(2, named('small'), small), archived(3, named('large'), large),
    archived(4, named('rotten'), rotten), archived(5, named('intact'), intact),
    archived(6, named('again'), again)]);
  const [recopy] = await a.pack([a.near], 'again');
  a.part([file(6, named('again'), 1, 5, [recordOf(1, recopy, { generation: 1 })])]);
  for (const { container, at } of [small, large, rotten, again]) {
    a.near.corrupt(`c/${container}.00.tar`, at + 2);
  }

  const r = await Reader.ofArchive(t, a, SMALL_PIECES);
  t.equal(await r.cat('small'), 'small');
  t.ok((await r.bytes('large')).equals(data));
  t.equal(await r.cat('again', 1000), 'again', 'from a later copy');
  t.match(await r.cat('rotten'), /^read EIO: .*target near: c\/2.00.tar has the wrong SHA-256/);
  t.match(a.err, /warning: target near: c\/1.00.tar has the wrong SHA-256/);

  const bad = objectName('bad', { target: 'near', key: 'c/2.00.tar' });
  a.ledgers.get(2n)?.push(xattr(bad, '{"since":1,"reason":"corrupt"}'));
  a.unwritten.add(2n);
  a.part([]);
  await r.clock.advance(5000);
  t.match(await r.cat('rotten'), /^open EIO: .*wrong SHA-256/, 'known corruption fails the open');
  t.equal(await r.cat('intact'), 'intact');
});

t.test('the members beyond the end of a truncated object fail at open', async (t) => {
  const a = new Archive(t);
  const [kept, cut] = await a.pack([a.near], 'kept', 'cut');
  a.part([archived(2, named('kept'), kept), archived(3, named('cut'), cut)]);
  const object = a.near.objects.get('c/1.00.tar') as { bytes: Buffer };
  object.bytes = object.bytes.subarray(0, cut.at);

  const r = await Reader.ofArchive(t, a);
  t.equal(await r.cat('kept'), 'kept');
  t.match(await r.cat('cut'), /^open EIO: .*truncated/);
});

t.test('a failed request does not count as corruption of a truncated object', async (t) => {
  const a = new Archive(t);
  const [kept, cut] = await a.pack([a.near], 'kept', 'cut');
  a.part([archived(2, named('kept'), kept)]);
  const object = a.near.objects.get('c/1.00.tar') as { bytes: Buffer };
  object.bytes = object.bytes.subarray(0, cut.at);

  const r = await Reader.ofArchive(t, a);
  a.near.onStep = ({ op, key }) => {
    if (op === 'get' && key.startsWith('c/')) throw new TargetError('down', 'near', 'reset');
  };
  t.match(await r.cat('kept'), /^open EIO: .*reset/);

  a.near.onStep = null;
  t.equal(await r.cat('kept'), 'kept');
});

for (const fault of ['down', 'slow', 'hanging', 'hanging in reads'] as const) {
  t.test(`another target serves while one is ${fault}`, async (t) => {
    const a = new Archive(t);
    const lines: string[] = [];
    for (let i = 0; i < 20; i++) {
      const [segment] = await a.pack([a.near, a.far], `text ${i}`);
      lines.push(archived(2 + i, named(`f${i}`), segment));
    }
    a.part(lines);

    const r = await Reader.ofArchive(t, a);
    const opened = await r.open('f0');
    if (fault === 'down') a.near.failing = 'down';
    a.near.onStep = async ({ op, key, phase }) => {
      const isData = key.startsWith('c/') && phase === 'begin';
      if (fault === 'slow' && isData) await r.clock.sleep(8000);
      if (fault === 'hanging' || (fault === 'hanging in reads' && isData && op === 'get')) {
        await new Promise(() => undefined);
      }
    };

    t.equal((await r.readAll(opened)).toString(), 'text 0');
    const texts: string[] = [];
    for (let i = 1; i < 20; i++) texts.push(await r.cat(`f${i}`));
    t.strictSame(texts, texts.map((_, i) => `text ${i + 1}`));
    t.ok(r.clock.monotonicMs() <= 30_000, `the files do not each wait: ${r.clock.monotonicMs()}`);
  });
}

t.test('another target serves the index while one hangs in its reads', async (t) => {
  const a = new Archive(t);
  for (let i = 0; i < 20; i++) {
    const [segment] = await a.pack([a.near, a.far], `text ${i}`);
    a.part([archived(2 + i, named(`f${i}`), segment)]);
    await a.index({ mergeTables: 100 });
  }

  const r = await Reader.ofArchive(t, a, { effects: uncounted(a) });
  const partsRead: string[] = [];
  a.far.onStep = ({ key }) => { if (key.endsWith('.gz')) partsRead.push(key); };
  a.near.onStep = async ({ op, key }) => {
    if (key.endsWith('.gz')) partsRead.push(key);
    if (op === 'get' && key.startsWith(TABLE_PREFIX)) await new Promise(() => undefined);
  };
  for (let i = 0; i < 20; i++) await r.open(`f${i}`);
  t.ok(r.clock.monotonicMs() <= 6000, `the tables do not each wait: ${r.clock.monotonicMs()}`);
  for (let i = 0; i < 20; i++) t.equal(await r.cat(`f${i}`), `text ${i}`);
  t.strictSame(partsRead, []);
});

t.test('a file whose only target is down fails at open until that is back', async (t) => {
  const a = new Archive(t);
  const [only] = await a.pack([a.near], 'only');
  a.part([archived(2, named('f'), only)]);

  const r = await Reader.ofArchive(t, a);
  const opened = await r.open('f');
  a.near.failing = 'down';
  await t.rejects(r.readAll(opened), { errno: 'EIO', message: /target near/ });
  t.match(await r.cat('f'), /^open EIO: target near/);

  a.near.failing = null;
  await r.clock.advance(2000);
  t.equal(await r.cat('f'), 'only');
});

t.test('a target that has another name in the policy is read', async (t) => {
  const a = new Archive(t);
  const [mirrored] = await a.pack([a.near], 'mirrored');
  const [absent] = await a.pack([a.near], 'absent');
  a.part([archived(2, named('mirrored'), mirrored), archived(3, named('absent'), absent)]);
  await a.far.put('c/1.00.tar', a.near.get('c/1.00.tar'));

  const r = await Reader.ofArchive(t, a, { targets: ['far'] });
  t.equal(await r.cat('mirrored'), 'mirrored');
  t.match(await r.cat('absent'), /^open ENODATA: .*the policy lacks target near/);
});

t.test('an open file follows its bytes when its container is merged and deleted', async (t) => {
  const a = new Archive(t);
  const [before] = await a.pack([a.near], 'merged');
  a.part([archived(2, named('f'), before)]);
  const r = await Reader.ofArchive(t, a);
  const opened = await r.open('f');

  const [, after] = await a.pack([a.near], 'another', 'merged');
  a.part([file(2, named('f'), 1, 6, [recordOf(1, after, { generation: 1, was: before })])]);
  a.part([deleted(2), deleted(Archive.ledgerIno(1n))]);
  a.near.objects.delete('c/1.00.tar');
  t.equal((await r.readAll(opened)).toString(), 'merged');
});

for (const [layout, width, order] of [['one directory', 1000, 'by name'],
  ['one directory', 1000, 'shuffled'], ['200 directories', 5, 'by name']] as const) {
  t.test(`1,000 small files in ${layout}, read ${order}, share their requests`, async (t) => {
    const a = new Archive(t);
    const digits = (n: number): string => String(n).padStart(4, '0');
    const dirOf = (i: number): number => Math.floor(i / width);
    const paths = Array.from({ length: 1000 }, (_, i) => `d${digits(dirOf(i))}/f${digits(i)}`);
    const segments = await a.pack([a.near], ...paths, Buffer.alloc(3 << 20));
    a.part([
      ...Array.from({ length: 1000 / width }, (_, i) => line(2 + i, DIR, named(`d${digits(i)}`))),
      ...segments.map((segment, i) =>
        archived(1000 + i, [[i < 1000 ? 2 + dirOf(i) : 2, `f${digits(i)}`]], segment)),
    ]);

    const r = await Reader.ofArchive(t, a);
    const seen = watch(a.near);
    const wanted = paths.map((_, i) => paths[order === 'shuffled' ? i * 387 % 1000 : i] as string);
    const texts = [await r.cat(wanted[0] as string)];
    t.equal(seen.bytes, 11, 'the first file costs only its own bytes');

    for (const path of wanted.slice(1)) texts.push(await r.cat(path));
    t.strictSame(texts, wanted);
    t.ok(seen.ops.length <= 25, `${seen.ops.length} requests`);
    t.ok(seen.bytes <= 3 << 20, `${seen.bytes} bytes, without the large neighbour`);
  });
}

for (const [fixture, name, options] of [['archive-1', 'near', ''],
  ['archive-2', 'compressed', ', compress: gzip'],
  ['archive-2', 'encrypted', `, compress: gzip${ENCRYPTED}`]] as const) {
  t.test(`the files of ${fixture} on its target '${name}'`, async (t) => {
    const { dir, remove } = tempDir('contents');
    t.teardown(remove);
    execFileSync('tar', ['-xzf', join(fixturesDir, fixture, 'target.tar.gz'), '-C', dir]);
    const target = new MemoryTarget(name);
    for (const key of fs.readdirSync(join(dir, name), { recursive: true, encoding: 'utf8' })) {
      const path = join(dir, name, key);
      if (fs.statSync(path).isFile()) await target.put(key, [fs.readFileSync(path)]);
    }

    const identity = fs.readFileSync(join(fixturesDir, 'archive-2/test-identity.txt'), 'utf8');
    const policy = parsePolicy(Buffer.from(`targets: {${name}: {folder: /t${options}}}`), 'policy');
    const clock = new SimClock();
    const r = await Reader.start(t, clock, Recovery.open({
      clock, random: realRandom, scratch: memoryScratch, openTarget: () => target,
      err: (text) => { t.fail(text); },
      codec: syncCodec(new Map([['/id', identity]])), ...SMALL_PIECES.effects,
    }, policy, null));

    const json = fs.readFileSync(join(fixturesDir, fixture, 'tree.json'), 'utf8');
    const described = JSON.parse(json) as Record<string, string>;
    const sumOf = (text: string): string[] => (text.startsWith('link to ')
      ? sumOf(described[text.slice('link to '.length)] as string)
      : /"sha256":"(\w+)"/.exec(text)?.slice(1) ?? []);
    const expected = Object.values(described).flatMap(sumOf);

    const tree = await r.history.listing.tree(await r.history.listing.select());
    const sums: string[] = [];
    const walk = async (ino: number): Promise<void> => {
      for (const entry of (await tree.page(ino)).entries) {
        if (entry.name.toString() === '.scoutfs-archive') continue;
        const inode = await tree.line(entry.ino);
        if (entry.mode >> 12 === 0o4) await walk(entry.ino);
        if (entry.mode >> 12 !== 0o10 || inode === null) continue;

        const bytes = await r.readingAll(await r.contents.open(tree, inode));
        sums.push(createHash('sha256').update(bytes).digest('hex'));
      }
    };
    await clock.until(walk(1));
    t.ok(expected.length > 5);
    t.strictSame(sums.sort(), expected.sort());
  });
}
