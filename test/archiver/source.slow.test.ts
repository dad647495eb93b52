/**
 * `archive verify --source` with a real source tree and a simulated volume. A comparison passes
 * only if the targets can return every file of the source, and it stages and downloads nothing.
 */
import fs from 'node:fs';
import { syncBuiltinESMExports } from 'node:module';
import { dirname, join } from 'node:path';
import type { Test } from 'tap';
import t from 'tap';
import { FileCommands } from '../../host/archiver/commands/file_commands.js';
import { initArchive, readPolicy } from '../../host/archiver/commands/setup.js';
import { SourceComparison } from '../../host/archiver/commands/source/compare.js';
import { writeCatalogue } from '../../host/archiver/commands/source/evidence.js';
import { StateFiles } from '../../host/archiver/catalogue/state.js';
import { InoSet } from '../../host/archiver/catalogue/ino_set.js';
import { Directory } from '../../host/archiver/restore/directory.js';
import { BUSY, CONFLICT } from '../../host/archiver/state/record.js';
import { Context } from '../../host/archiver/store/context.js';
import { verifyCopies } from '../../host/archiver/store/verify.js';
import { isStatePath } from '../../host/archiver/volume/state_paths.js';
import { ROOT_INO } from '../../host/archiver/volume/volume.js';
import { errnoError } from '../../host/observe/errors.js';
import { tempDir } from '../lib/shared.js';
import { KEYS } from './codec_rig.js';
import { AT_ONCE, ONE, ON_DEMAND, Scene, TWO, bytesOf } from './scene.js';
import { corruptBlock, failing, release, runDays } from './scene_steps.js';
import type { SimVolume } from './sim_volume.js';

const MIB = 2 ** 20;
const MTIME_SEC = 1_700_000_000;
/** No real file system has this device number. */
const VOLUME_DEV = -1n;
/** Three segments. */
const LARGE = bytesOf('large', 150_001);

/** A source tree, and the volume that it is copied to. */
class Site {
  isWalking = false;
  patchSource?: (top: Directory) => void;
  /** Of the last comparison. */
  same: string[] = [];
  readBytes = 0;

  constructor(readonly s: Scene, readonly source: string) {}

  static async start(t: Test, policy = TWO + ON_DEMAND, scene?: Scene): Promise<Site> {
    const { dir, remove } = tempDir('source');
    t.teardown(remove);
    return new Site(scene ?? await Scene.start(policy), dir);
  }

  /** With the archived files `a` and `b`. */
  static async archived(t: Test, policy?: string): Promise<Site> {
    const site = await Site.start(t, policy);
    await site.write('a');
    await site.write('b');
    await site.s.once();
    return site;
  }

  path(name: string): string {
    return join(this.source, name);
  }

  /** Writes both sides. */
  async write(name: string, bytes = bytesOf(name), offset = 0): Promise<void> {
    const { mount } = this.s;
    if (dirname(name) !== '.' && mount.lookup(dirname(name)) === undefined) this.mkdir(dirname(name));
    if (bytes.length === 0) mount.create(name);
    else await mount.write(name, bytes, offset);
    mount.find(name).mtimeNs = BigInt(MTIME_SEC) * 1_000_000_000n;
    this.writeSource(name, bytes, offset);
  }

  mkdir(name: string): void {
    this.s.mount.mkdir(name);
    fs.mkdirSync(this.path(name));
  }

  writeSource(name: string, bytes: Buffer | string, offset = 0, mtimeSec = MTIME_SEC): void {
    const fd = fs.openSync(this.path(name), fs.constants.O_WRONLY | fs.constants.O_CREAT);
    fs.writeSync(fd, Buffer.from(bytes), 0, bytes.length, offset);
    fs.futimesSync(fd, mtimeSec, mtimeSec);
    fs.closeSync(fd);
  }

  /** A process that runs `event` after its first reading of `name`, before it reads the source. */
  interrupted(name: string, event: () => unknown): SimVolume {
    const volume = this.s.mount.volume();
    const { batch } = volume;
    const { ino } = this.s.mount.find(name);
    if (batch === null) throw new Error('no batch calls');

    const describe = batch.describe.bind(batch);
    batch.describe = async (inos, dataBytesMax) => {
      const states = await describe(inos, dataBytesMax);
      // The catalogue reads its inodes before the walk has begun.
      if (!inos.includes(ino) || !this.isWalking) return states;
      batch.describe = describe;
      await event();
      return states;
    };
    return volume;
  }

  /** Simulated time stands still. @returns a line for each failure, sorted */
  async compare(volume = this.s.mount.volume()): Promise<string[]> {
    await using ctx = await Context.open(this.s.effects(volume));
    await using source = await Directory.open(this.source);
    const entries = source.file.entries.bind(source.file);
    source.file.entries = () => {
      this.isWalking = true;
      return entries();
    };

    this.patchSource?.(source);

    const lines: string[] = [];
    this.same = [];
    const comparison = new SourceComparison(ctx, { dev: VOLUME_DEV, ino: ROOT_INO },
      ({ path, outcome, reason }) => {
        if (outcome === 'same') this.same.push(String(path));
        else lines.push(`${outcome} ${String(path)}${reason === undefined ? '' : `: ${reason}`}`);
      });
    const problem = await comparison.run(source).finally(() => { this.isWalking = false; });
    this.readBytes = comparison.readBytes;
    return [...lines.sort(), ...problem === null ? [] : [problem]];
  }
}

const openDescriptors = (): number => fs.readdirSync('/proc/self/fd').length;

/** Runs `hook` before each such call for the source, which a simulation makes in this thread. */
function beforeCall(t: Test, name: 'openSync' | 'readSync', hook: (...args: unknown[]) => void): void {
  const original = fs[name] as (...args: unknown[]) => number;
  const install = (call: typeof original): void => {
    Object.assign(fs, { [name]: call });
    syncBuiltinESMExports();
  };
  install((...args) => {
    if (String(args[0]).startsWith('/proc/self/fd/') || name === 'readSync') hook(...args);
    return original(...args);
  });
  t.teardown(() => { install(original); });
}

const isOpenAs = (fd: unknown, path: string): boolean =>
  fs.fstatSync(fd as number).ino === fs.statSync(path, { throwIfNoEntry: false })?.ino;

const SECRET = `targets: {near: {folder: /n, compress: gzip, identity: /id, encrypt: [${
  KEYS.map(({ recipient }) => recipient).join(', ')}]}}\n`;

for (const [title, policy, hasBatch] of [
  ['two targets', TWO, true], ['no batch calls', TWO, false], ['encryption', SECRET, true],
] as const) {
  void t.test(`an equal tree passes without a recall: ${title}`, async (t) => {
    const site = await Site.start(t, policy + AT_ONCE);
    const { s } = site;
    await site.write('dir/large', LARGE);
    await site.write('dir/empty', Buffer.alloc(0));
    await site.write('sparse', bytesOf('tail'), 64 * MIB);
    site.mkdir('vacant');
    s.mount.symlink('dir', 'link');
    fs.symlinkSync('dir', site.path('link'));
    await s.write('only-in-the-volume');
    await s.once();
    await s.once();

    const downloads: string[] = [];
    s.near.onStep = s.far.onStep = ({ op, key }) => {
      if (op === 'get' && key.startsWith('c/')) downloads.push(key);
    };
    const volume = s.mount.volume();
    if (!hasBatch) volume.batch = null;
    const before = structuredClone(s.mount.find('dir/large'));

    t.strictSame(await site.compare(volume), []);
    t.strictSame(site.same.sort(), ['.', 'dir', 'dir/empty', 'dir/large', 'link', 'sparse', 'vacant']);
    t.strictSame(downloads, []);
    t.strictSame(s.offline('dir/large', 'sparse'), ['dir/large', 'sparse']);
    t.ok(site.readBytes < 32 * MIB, 'holes are skipped');

    site.writeSource('dir/large', '!', LARGE.length - 1);
    t.strictSame(await site.compare(volume), ['differs dir/large']);
    t.equal(s.mount.find('dir/large').metaSeq, before.metaSeq, 'it marks nothing');
  });
}

void t.test('every byte of the source counts', async (t) => {
  const site = await Site.start(t);
  const { s } = site;
  await site.write('large', LARGE);
  await site.write('sparse', bytesOf('head', 4096));
  await site.write('sparse', bytesOf('middle', 4096), 32 * MIB);
  await site.write('grown', bytesOf('grown', 5000));
  await s.mount.truncate('sparse', 64 * MIB + 3);
  fs.truncateSync(site.path('sparse'), 64 * MIB + 3);
  await s.once();
  s.mount.growByFallocate('grown', 20_000);
  fs.truncateSync(site.path('grown'), 20_000);
  t.strictSame(await site.compare(), []);

  const places = { large: [0, 65_535, 65_536, 150_000], grown: [4999, 5000, 19_999],
    sparse: [4096, 16 * MIB, 32 * MIB - 1, 32 * MIB + 4096, 64 * MIB + 2] };
  for (const [name, offsets] of Object.entries(places)) {
    for (const offset of offsets) {
      const original = await s.mount.read(name, offset, 1);
      site.writeSource(name, '!', offset);
      t.match(await site.compare(), { length: 1, 0: new RegExp(`^(differs|changed) ${name}`) },
        `${name} at ${offset}`);
      site.writeSource(name, original, offset);
    }
  }
  t.strictSame(await site.compare(), []);
});

void t.test('each kind of difference has its outcome', async (t) => {
  const site = await Site.start(t);
  const { s } = site;
  for (const name of ['flipped', 'edited', 'longer', 'dir', 'followed']) await site.write(name);
  s.mount.mkdir('file');
  s.mount.symlink('here', 'link');
  await s.once();

  site.writeSource('flipped', '!');
  site.writeSource('edited', '!', 0, MTIME_SEC + 0.5);
  site.writeSource('longer', '!', 5000);
  site.writeSource('file', '!');
  site.writeSource('new', '!');
  fs.rmSync(site.path('dir'));
  fs.mkdirSync(site.path('dir'));
  fs.mkdirSync(site.path('tree/below'), { recursive: true });
  fs.symlinkSync('there', site.path('link'));
  fs.renameSync(site.path('followed'), site.path('tree/followed'));
  fs.symlinkSync('tree/followed', site.path('followed'));
  await site.write('uncopied');

  t.strictSame(await site.compare(), [
    'changed dir: it has another type',
    'changed edited: it has other contents and another mtime',
    'changed file: it has another type',
    'changed followed: it has another type',
    'changed link: it has another link target',
    'changed longer: it has another size',
    'differs flipped',
    'missing new',
    'missing tree',
    'unarchived uncopied: it has no copy yet',
  ]);
});

void t.test('the record of an earlier version proves nothing', async (t) => {
  const site = await Site.archived(t);
  await site.s.mount.write('a', bytesOf('other'));
  t.strictSame(await site.compare(), ['unarchived a: it has no copy yet']);
});

void t.test('a file without a copy by its rule is compared online, and does not pass', async (t) => {
  const site = await Site.archived(t,
    `targets: {near: {folder: /n}}\nrules: [{match: a, copies: []}, {copies: [near]}]\n${ON_DEMAND}`);
  t.strictSame(await site.compare(), ['exempt a']);

  corruptBlock(site.s, 'a', 1);
  t.strictSame(await site.compare(), ['differs a']);

  site.s.mount.rename('b', 'c');
  await site.s.once();
  t.match(await release(site.s, 'c'), { outcome: 'released' });
  site.s.mount.rename('c', 'a');
  fs.renameSync(site.path('b'), site.path('a'));
  t.strictSame(await site.compare(), ['unarchived a: the policy makes no copy of it'], 'offline');
});

const changeRecord = (s: Scene, change: object): void => {
  const { xattrs, dataVersion } = s.mount.find('a');
  const name = `scoutfs.hide.arc.${dataVersion}`;
  s.mount.setXattr('a', name,
    JSON.stringify({ ...JSON.parse(String(xattrs.get(name))) as object, ...change }));
};

const FAULTS: Record<string, [inject: (s: Scene) => unknown, RegExp]> = {
  'a lost container': [(s) => s.far.objects.delete(s.containers(s.far)[0] ?? ''),
    /^unarchived a: its copy on far is missing/],
  'a lifecycle rule': [(s) => { s.far.expiresMs = Date.UTC(2099, 0, 31); },
    /^unarchived a: .*lifecycle rule/],
  'a conflict': [(s) => { s.mount.setXattr('a', CONFLICT, '{"since":1,"kept":[]}'); },
    /^unarchived a: it has a conflict/],
  'a lease': [(s) => { s.mount.setXattr('a', BUSY, '{}'); }, /^unarchived a: .* lease/],
  'a copy of a changing file': [(s) => { changeRecord(s, { inconsistent: 1 }); },
    /^unarchived a: it was copied while it was being written/],
  'a lost reference': [(s) => {
    const names = [...s.mount.find('a').xattrs.keys()];
    s.mount.setXattr('a', names.find((name) => name.includes('.totl.')) ?? '', null);
  }, /^unarchived a: no reference to container/],
  'a malformed record': [(s) => { changeRecord(s, { size: 1 }); }, /^unreadable a: .*bad range/],
  'a target that is down': [(s) => { s.far.failing = 'down'; }, /catalogue on far/],
  'a deleted file': [(s) => { s.mount.unlink('a'); }, /^missing a/],
  'a rewritten and copied file': [async (s) => {
    await s.mount.write('a', bytesOf('other'));
    await s.once();
  }, /^(changed|differs) a/],
};

for (const [title, [inject, expected]] of Object.entries(FAULTS)) {
  void t.test(`${title} fails the comparison`, async (t) => {
    const before = await Site.archived(t);
    await inject(before.s);
    t.match((await before.compare()).join('\n'), expected, 'before it');

    const during = await Site.archived(t);
    const lines = await during.compare(during.interrupted('a', () => inject(during.s)));
    t.match(lines.join('\n'), expected, 'while the source is read');
  });
}

void t.test('an empty file that gets data during the comparison has changed', async (t) => {
  const site = await Site.start(t);
  await site.write('a', Buffer.alloc(0));
  t.strictSame(await site.compare(site.interrupted('a', () => site.s.write('a'))),
    ['changed a: it changed in the volume during the comparison']);
});

void t.test('a source that changes while it is read has changed', async (t) => {
  const site = await Site.archived(t);
  const volume = site.s.mount.volume();
  beforeCall(t, 'readSync', (fd) => {
    if (isOpenAs(fd, site.path('a'))) fs.chmodSync(site.path('a'), 0o600);
  });
  t.strictSame(await site.compare(volume),
    ['changed a: it changed in the source during the comparison']);

  site.s.mount.unlink('a');
  fs.rmSync(site.path('a'));
  volume.onStep = () => {
    if (site.isWalking) fs.chmodSync(site.source, 0o700);
  };
  t.strictSame(await site.compare(volume),
    ['changed .: it changed in the source during the comparison']);
});

void t.test('an error on either side affects only its entry', async (t) => {
  const site = await Site.archived(t);
  t.strictSame(await site.compare(failing(site.s, 'a', 'stat', 'EIO', () => site.isWalking)),
    ['unreadable a: injected EIO']);

  beforeCall(t, 'openSync', (path) => {
    if (String(path).endsWith('/a')) throw errnoError('EACCES');
  });
  t.strictSame(await site.compare(), ['unreadable a: cannot read the source: Permission denied']);
  t.ok(site.same.includes('b'));
});

void t.test('a source file that is truncated or deleted meanwhile has changed', async (t) => {
  const site = await Site.archived(t);
  const expected = ['changed a: it changed in the source during the comparison'];
  beforeCall(t, 'readSync', (fd) => {
    if (isOpenAs(fd, site.path('a'))) fs.truncateSync(site.path('a'), 1);
  });
  t.strictSame(await site.compare(), expected);

  t.strictSame(await site.compare(site.interrupted('a', () => { fs.rmSync(site.path('a')); })),
    expected);
});

void t.test('all segments must match in one version of the source', async (t) => {
  const site = await Site.start(t);
  await site.write('dir/large', LARGE);
  await site.s.once();

  // The first segment is wrong from the time when the second one is opened.
  let opens = 0;
  beforeCall(t, 'openSync', (path) => {
    if (String(path).endsWith('/large') && ++opens === 2) site.writeSource('dir/large', '!');
  });
  t.strictSame(await site.compare(),
    ['changed dir/large: it changed in the source during the comparison']);
});

void t.test('a source file with more bytes than its size does not pass', async (t) => {
  const site = await Site.start(t);
  site.s.mount.create('ostype');
  await site.s.once();
  // The files of procfs have a size of 0.
  const lines = await new Site(site.s, '/proc/sys/kernel').compare();
  t.strictSame(lines.filter((line) => line.includes(' ostype')),
    ['unreadable ostype: the source has more or fewer bytes than its size']);
});

void t.test('a large file is read once for all its hard links', async (t) => {
  const site = await Site.start(t);
  await site.write('large', LARGE);
  for (const name of ['one', 'two', 'three']) {
    site.s.mount.link('large', name);
    fs.linkSync(site.path('large'), site.path(name));
  }
  await site.s.once();
  t.strictSame(await site.compare(), []);
  t.equal(site.readBytes, LARGE.length);

  site.writeSource('large', '!');
  t.strictSame(await site.compare(), ['differs large', 'differs one', 'differs three', 'differs two']);
  site.writeSource('large', LARGE);

  for (const name of ['one', 'two']) {
    fs.rmSync(site.path(name));
    site.writeSource(name, LARGE);
    site.writeSource(name, '!');
  }
  t.strictSame(await site.compare(), ['differs one', 'differs two'], 'linked only in the volume');
});

void t.test('the paths of a file are not read for each of its many names', async (t) => {
  const site = await Site.archived(t);
  const { s } = site;
  for (let nr = 0; nr < 300; nr++) {
    s.mount.link('a', `a${nr}`);
    fs.linkSync(site.path('a'), site.path(`a${nr}`));
  }
  await s.once();
  fs.rmSync(site.path('a7'));
  site.writeSource('a7', bytesOf('other'));

  const volume = s.mount.volume();
  volume.batch = null;
  const paths = volume.paths.bind(volume);
  let reads = 0;
  volume.paths = (ino) => {
    if (site.isWalking && ino === s.mount.find('a').ino) reads++;
    return paths(ino);
  };
  t.strictSame(await site.compare(volume), ['differs a7'], 'each name is compared');
  t.equal(site.same.length, 302);
  t.equal(reads, 2, 'once for the comparison, and once for the evidence');

  s.far.objects.delete(s.containers(s.far)[0] ?? '');
  const lines = await site.compare();
  t.equal(lines.filter((line) => line.startsWith('unarchived a')).length, 300);
});

for (const command of ['copy', 'release'] as const) {
  void t.test(`archive ${command} reads an inode once, and reports each name`, async (t) => {
    const { s } = await Site.archived(t);
    const { ino } = s.mount.find('a');
    await s.mount.write('a', bytesOf('other'));
    for (const target of [s.near, s.far]) target.capacityBytes = 0;

    const volume = s.mount.volume();
    volume.batch = null;
    let reads = 0;
    volume.onStep = (step) => {
      if (step === 'paths') reads++;
    };

    const names = Array.from({ length: 300 }, (_, nr) => ({ ino, nr }));
    const failed: typeof names = [];
    await s.with((ctx) => FileCommands.run(ctx, async (commands) => {
      await commands[command](names, (name) => { failed.push(name); });
    }), volume);

    t.strictSame(failed, names);
    t.ok(reads > 0 && reads < 30, `${reads} reads`);
  });
}

void t.test('a lost catalogue that can be written again is not reported as out of date', async (t) => {
  const site = await Site.archived(t);
  for (const { objects } of [site.s.near, site.s.far]) {
    for (const key of objects.keys()) if (key.startsWith('n/')) objects.delete(key);
  }
  t.equal(await site.s.with((ctx) => writeCatalogue(ctx)), null);
  t.strictSame(await site.compare(), []);
});

void t.test('the catalogue gets what it lacks', async (t) => {
  const site = await Site.archived(t);
  const { s } = site;
  site.mkdir('late');
  t.strictSame(await site.compare(site.interrupted('a', async () => {
    t.match(await release(s, 'a'), { outcome: 'released' });
  })), [], 'a release moves the file past the catalogue');

  const { seq } = await s.with((ctx) => ctx.catalogue.coverage());
  t.ok(seq >= s.mount.find('a').metaSeq && seq >= s.mount.find('late').metaSeq);
});

void t.test('a target that refuses the catalogue fails the comparison', async (t) => {
  const site = await Site.archived(t);
  const { s } = site;
  s.far.capacityBytes = s.far.usedBytes;
  site.mkdir('late');
  t.match(await site.compare(), { length: 1, 0: /^the catalogue on far is not up to date/ });

  s.mount.rename('a', 'c');
  fs.renameSync(site.path('a'), site.path('c'));
  t.match(await site.compare(), [/^unarchived c: the catalogue on far does not have its last/]);

  s.far.capacityBytes = Infinity;
  t.strictSame(await site.compare(), [], 'the target is filled');
});

void t.test('a catalogue that was deleted from the targets is no evidence', async (t) => {
  const site = await Site.archived(t);
  const lines = await site.compare(site.interrupted('a', () => {
    for (const target of [site.s.near, site.s.far]) {
      for (const key of target.objects.keys()) if (key.startsWith('n/')) target.objects.delete(key);
      target.capacityBytes = 0;
    }
  }));
  t.match(lines, [/^unarchived a: the catalogue/, /^unarchived b: the catalogue/, /catalogue/]);
});

void t.test('an incomplete entry in the catalogue fails the comparison', async (t) => {
  const site = await Site.archived(t);
  site.mkdir('dir');
  await site.s.once();
  await using files = await StateFiles.open(site.s.mount.volume());
  await files.update(() => ({ incomplete: InoSet.of([Number(site.s.mount.find('dir').ino)]) }));
  t.match(await site.compare(), { length: 1, 0: /^unarchived dir: its entry in the catalogue/ });
});

void t.test('so does an incomplete entry that is made during the comparison', async (t) => {
  const site = await Site.archived(t);
  const { mount } = site.s;
  fs.mkdirSync(site.path('late'));
  site.patchSource = ({ file }) => {
    const entries = file.entries.bind(file);
    file.entries = () => {
      mount.mkdir('late');
      const value = Buffer.alloc(65_535);
      for (let nr = 0; nr < 520; nr++) mount.find('late').xattrs.set(`user.${nr}`, value);
      return entries();
    };
  };
  t.match(await site.compare(), { length: 1, 0: /^unarchived late: its entry in the catalogue/ });
});

void t.test('entries from before init need the first base', async (t) => {
  const s = new Scene(false);
  const site = await Site.start(t, undefined, s);
  for (let nr = 0; nr < 2000; nr++) s.mount.mkdir(`d${nr}`);
  await site.write('empty', Buffer.alloc(0));
  s.cluster.commitAll();
  await s.clock.until(initArchive(s.effects(), readPolicy(Buffer.from(ONE), 'policy')));

  t.match(await site.compare(), { length: 1, 0: /lacks files that are older than/ });
  await s.once();
  t.strictSame(await site.compare(), []);
});

void t.test('a volume that has lost the archive to another one cannot compare', async (t) => {
  const site = await Site.archived(t);
  const { s } = site;
  s.cluster.commitAll();
  const stale = s.cluster.clone(s.clock).mount();
  await s.write('c');
  await s.once();
  await t.rejects(site.compare(stale.volume()), { code: 'ARCHIVE_NOT_OWNER' });
});

void t.test('an NFS export of the volume is no source', async (t) => {
  const site = await Site.archived(t);
  const own = { ino: ROOT_INO, ctimeNs: site.s.mount.find('').ctimeNs };
  site.patchSource = ({ file }) => {
    file.inode = () => Promise.resolve(Object.assign(fs.statSync(site.source, { bigint: true }), own));
  };
  await t.rejects(site.compare(), /is in the volume itself/);
});

void t.test('a listing without types, or with a wrong one, skips no directory', async (t) => {
  const site = await Site.start(t);
  await site.write('dir/a');
  await site.write('b');
  await site.s.once();
  site.writeSource('dir/new', '!');

  for (const [type, expected] of [['unknown', 'missing dir/new'],
    ['file', 'changed dir: it changed in the source during the comparison']] as const) {
    site.patchSource = ({ file }) => {
      const entries = file.entries.bind(file);
      file.entries = async function* () {
        for await (const entry of entries()) yield { ...entry, type };
      };
    };
    t.strictSame(await site.compare(), [expected], type);
  }
});

/** One container for each file, which the keeper merges after two days. */
async function trickled(t: Test): Promise<Site> {
  const site = await Site.start(t, `${TWO}${AT_ONCE}keep: 2d\n`);
  for (let nr = 0; nr < 20; nr++) {
    await site.write(`f${nr}`);
    await site.s.once();
  }
  return site;
}

void t.test('a merge and a sweep during the comparison do not fail it', async (t) => {
  const site = await trickled(t);
  t.strictSame(await site.compare(site.interrupted('f0', () => runDays(site.s, 7))), []);
  t.equal(site.s.containers().length, 1, 'the compared containers are deleted');
  t.equal(site.same.length, 21);
});

void t.test('after a merge, the new container is the evidence', async (t) => {
  const site = await trickled(t);
  const { s } = site;
  const old = s.containers();
  const lines = await site.compare(site.interrupted('f0', async () => {
    await runDays(s, 2);
    t.ok(s.near.objects.delete(s.containers().find((key) => !old.includes(key)) ?? ''));
  }));
  t.strictSame(s.containers(), old);
  t.equal(lines.filter((line) => /^unarchived f\d+: its copy on near is missing$/.test(line)).length, 20);
});

void t.test('a file that is deleted and swept during the comparison is missing', async (t) => {
  const site = await Site.archived(t, `${TWO}${ON_DEMAND}keep: 2d\n`);
  const lines = await site.compare(site.interrupted('a', async () => {
    for (const name of ['a', 'b']) site.s.mount.unlink(name);
    await runDays(site.s, 10);
  }));
  t.strictSame([lines, site.s.containers()], [['missing a', 'missing b'], []]);
});

void t.test('a wide tree needs few descriptors, and new evidence for each batch', async (t) => {
  const site = await Site.start(t);
  const { s } = site;
  for (let nr = 0; nr < 200; nr++) await site.write(`d${nr}/f`, bytesOf('f', 10));
  await s.once();
  s.tuning = { callInodes: 8, batchFiles: 40 };

  const [volume, before] = [s.mount.volume(), openDescriptors()];
  let peak = 0;
  volume.onStep = () => {
    peak = Math.max(peak, openDescriptors());
    if (site.same.length >= 100) s.far.objects.delete(s.containers(s.far)[0] ?? '');
  };
  const lines = await site.compare(volume);

  t.equal(lines.length + site.same.length, 401, 'each name is reported once');
  t.ok(lines.length > 100 && lines.length < 200, `${lines.length} files come after the loss`);
  t.ok(peak - before < 80, `${peak - before} descriptors`);
  t.equal(openDescriptors(), before);
});

void t.test('only the names beyond a bounded listing are looked up', async (t) => {
  const site = await Site.archived(t);
  const { mount } = site.s;
  site.writeSource('c', '!');
  site.writeSource('z', '');
  mount.create('z');

  // The simulated catalogue would take long for real entries.
  let padding = 0;
  const padded = (): SimVolume => {
    const volume = mount.volume();
    const open = volume.open.bind(volume);
    volume.open = async (ino) => {
      const dir = await open(ino);
      if (dir === null || ino !== ROOT_INO) return dir;

      const entries = dir.entries.bind(dir);
      dir.entries = async function* () {
        for await (const entry of entries()) {
          const count = site.isWalking && String(entry.name) === 'z' ? padding : 0;
          for (let nr = 0; nr < count; nr++) {
            yield { ...entry, name: Buffer.from(String(nr).padEnd(250, '-')) };
          }
          yield entry;
        }
      };
      return dir;
    };
    return volume;
  };

  const names: string[] = [];
  const lookUp = (_: bigint, name: Buffer): Promise<bigint | null> => {
    if (site.isWalking && !isStatePath(name)) names.push(String(name));
    return Promise.resolve(mount.lookup(String(name))?.ino ?? null);
  };
  const expected = ['missing c'];
  padding = 10_000;
  t.strictSame(await site.compare(Object.assign(padded(), { lookUp })), expected);
  t.strictSame(names, []);

  padding = 30_000;
  t.strictSame(await site.compare(Object.assign(padded(), { lookUp })), expected);
  t.strictSame(names.sort(), ['c', 'z']);
  t.strictSame(await site.compare(padded()), expected, 'a mount without that call');
});

void t.test('a copy on a moved target counts only once it has been read there', async (t) => {
  for (const policy of [ONE, TWO]) {
    const site = await Site.archived(t, policy + ON_DEMAND);
    const { s } = site;
    await s.clock.advance(1000);
    await s.setPolicy(policy.replace('/n', '/moved') + ON_DEMAND);
    t.match(await site.compare(),
      [/^unarchived a: .*'scoutfs archive verify near'/, /^unarchived b: /]);

    await s.with((ctx) => verifyCopies(ctx, ctx.targets.all, [], () => undefined));
    t.strictSame(await site.compare(), []);
  }
});
