/**
 * The digests of `ls --sha256` and the outcomes of `verify --manifest`, on a simulated volume.
 * `archiver/source` has the faults of the targets, whose check both comparisons share.
 */
import { hash } from 'node:crypto';
import t from 'tap';
import { FileCommands } from '../../host/archiver/commands/file_commands.js';
import { compareManifest } from '../../host/archiver/commands/source/manifest.js';
import { CONFLICT, FAILED } from '../../host/archiver/state/record.js';
import { UNVERIFIED } from '../../host/archiver/state/unverified.js';
import { AT_ONCE, ON_DEMAND, Scene, TWO, bytesOf } from './scene.js';
import { archived, corruptBlock, patched, release } from './scene_steps.js';
import type { SimVolume } from './sim_volume.js';

const MIB = 2 ** 20;
const sha256 = (bytes: Uint8Array): string => hash('sha256', bytes);
/** Three segments. */
const LARGE = bytesOf('large', 150_001);

interface Options {
  read?: boolean;
  volume?: SimVolume;
}

/** @returns the SHA-256 of each file, or why it has none */
function digests(s: Scene, names: string[], { read = false, volume }: Options = {}): Promise<string[]> {
  const files = names.map((name) => s.mount.find(name));
  return s.with((ctx) => FileCommands.run(ctx, async (commands) => {
    const found = await commands.digests(read).of(files);
    return files.map(({ ino }) => found.get(ino)?.sha256 ?? String(found.get(ino)?.reason));
  }), volume);
}

async function check(s: Scene, manifest: Record<string, Buffer>): Promise<string[]> {
  const steps = Object.entries(manifest).map(([name, bytes]) =>
    ({ path: Buffer.from(name), ino: s.mount.find(name).ino, sha256: sha256(bytes) }));
  const lines: string[] = [];
  const problem = await s.with((ctx) => FileCommands.run(ctx, (commands) =>
    compareManifest(ctx, commands.digests(false), [steps], ({ outcome, path }) => {
      lines.push(`${outcome} ${String(path)}`);
    })));
  return [...lines.sort(), ...problem === null ? [] : [problem]];
}

function watchDownloads(s: Scene): string[] {
  const keys: string[] = [];
  s.near.onStep = s.far.onStep = ({ op, key }) => {
    if (op === 'get' && key.startsWith('c/')) keys.push(key);
  };
  return keys;
}

void t.test('segments and holes give the SHA-256 of the file, online or from a copy', async (t) => {
  const s = await Scene.start(TWO + ON_DEMAND);
  await s.write('small', 'grown');
  await s.mount.write('large', LARGE);
  await s.mount.write('sparse', bytesOf('sparse'), MIB);
  await s.mount.truncate('sparse', 18 * MIB + 3);
  await s.once();
  s.mount.growByFallocate('grown', 20_000);

  const names = ['small', 'large', 'sparse', 'grown'];
  const expected = [bytesOf('small'), LARGE,
    Buffer.concat([Buffer.alloc(MIB), bytesOf('sparse')], 18 * MIB + 3),
    Buffer.concat([bytesOf('grown')], 20_000)].map(sha256);
  let downloads = watchDownloads(s);
  t.strictSame(await digests(s, names, { read: true }), expected);
  t.strictSame(downloads, []);

  // This copies `grown` again, as one segment.
  await s.once();
  for (const name of names) await release(s, name);
  downloads = watchDownloads(s);
  t.match(await digests(s, names), [expected[0], /add --read/, /add --read/, expected[3]]);
  t.strictSame(downloads, []);

  t.strictSame(await digests(s, names, { read: true }), expected);
  t.strictSame(s.offline(...names), names);
  t.strictSame(names.filter((name) => s.mount.find(name).blocks.get(0)?.state === 'online'), []);
});

void t.test('the bytes of a corrupt copy do not reach the digest', async (t) => {
  const s = await archived(TWO + AT_ONCE, LARGE.length);
  await s.once();
  const corrupt = (target: Scene['near']): void => { target.corrupt(s.containers(target)[1] ?? '', 10_000); };

  corrupt(s.near);
  t.strictSame(await digests(s, ['a'], { read: true }), [sha256(bytesOf('a', LARGE.length))]);
  corrupt(s.far);
  t.match(await digests(s, ['a'], { read: true }), [/^its copy cannot be read: /]);
});

void t.test('one run thaws all segments of a cold file', async (t) => {
  const s = await Scene.start(`targets: {far: {folder: /f}}\n${AT_ONCE}`, true);
  await s.mount.write('a', LARGE);
  await s.once();
  await s.once();

  t.match(await digests(s, ['a'], { read: true }), [/^its copy cannot be read now/]);
  s.far.finishThaws();
  t.strictSame(await digests(s, ['a'], { read: true }), [sha256(LARGE)]);
});

const recordNameOf = (s: Scene): string => `scoutfs.hide.arc.${s.mount.find('a').dataVersion}`;

const DOUBTS: Record<string, [inject: (s: Scene) => unknown, RegExp]> = {
  'a write': [(s) => s.mount.write('a', bytesOf('other')), /no copy yet/],
  'a conflict': [(s) => { s.mount.setXattr('a', CONFLICT, '{"since":1,"kept":[]}'); }, /conflict/],
  'a copy of a changing file': [(s) => {
    const record = String(s.mount.find('a').xattrs.get(recordNameOf(s)));
    s.mount.setXattr('a', recordNameOf(s), record.replace('{', '{"inconsistent":1,'));
  }, /while it was being written/],
  'an invalid record': [(s) => {
    s.mount.setXattr('a', FAILED, JSON.stringify(
      { step: 'verify', reason: 'it differs', at: 1, version: '1', invalid: recordNameOf(s) }));
  }, /it differs/],
  'reused blocks': [(s) => {
    s.mount.setXattr('a', UNVERIFIED, `{"version":"${s.mount.find('a').dataVersion}"}`);
  }, /may have been reused/],
};

for (const [title, [inject, reason]] of Object.entries(DOUBTS)) {
  void t.test(`a file has no digest after ${title}`, async (t) => {
    const s = await archived(TWO + ON_DEMAND);
    await inject(s);
    t.match(await digests(s, ['a']), [reason]);
    t.strictSame(await check(s, { a: bytesOf('a') }), ['unarchived a']);
  });
}

void t.test('online data that is not the archived version gives no digest', async (t) => {
  const s = await archived(TWO + ON_DEMAND, LARGE.length);
  corruptBlock(s, 'a', 20);
  t.match(await digests(s, ['a']), [/differs from its copy/]);

  const written = await archived(TWO + ON_DEMAND, LARGE.length);
  const volume = patched(written, 'a', (file) => {
    const extents = file.extents.bind(file);
    file.extents = async () => {
      await written.mount.write('a', bytesOf('tail'), LARGE.length);
      return extents();
    };
  });
  t.match(await digests(written, ['a'], { volume }), [/changed in the volume/]);
});

void t.test('an equal SHA-256 passes only if the targets show the copies', async (t) => {
  const s = await archived(TWO + AT_ONCE);
  s.mount.create('empty');
  s.mount.symlink('a', 'link');
  await s.once();
  const manifest = { a: bytesOf('a'), empty: Buffer.alloc(0) };
  t.strictSame(await check(s, manifest), ['same a', 'same empty']);
  t.strictSame(await check(s, { a: manifest.empty, empty: manifest.a, link: manifest.a }),
    ['changed a', 'changed empty', 'changed link']);

  s.far.objects.delete(s.containers(s.far)[0] ?? '');
  t.strictSame(await check(s, manifest), ['same empty', 'unarchived a']);
});
