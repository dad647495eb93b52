/**
 * The plain-tar recipe of docs/reference/archive-format.md, run as written on real containers.
 * It must return one whole version of each file, and never a mixture of two.
 */
import { spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import type { Test } from 'tap';
import t from 'tap';
import { TAR_RECIPE } from '../../host/archiver/targets/readme.js';
import { parseExamples } from '../lib/doc_examples.js';
import { repoDir, tempDir } from '../lib/shared.js';
import { ONE, ON_DEMAND, Scene, bytesOf } from './scene.js';

const SEGMENT = 65_536;
const PAGE = fs.readFileSync(join(repoDir, 'docs', 'reference', 'archive-format.md'), 'utf8');
const RECIPE = parseExamples(PAGE).steps.find((step) => step.shell.includes('tar --ext'))?.shell;

class History {
  /** What the recipe has to return. */
  readonly expected = new Map<string, Buffer>();

  constructor(readonly s: Scene) {}

  /** Replaces the contents in the same inode. @param holes indexes of segments */
  async write(path: string, version: string, segments: number, holes: number[] = []):
  Promise<Buffer> {
    const bytes = bytesOf(`${path} ${version}`, segments * SEGMENT);
    if (this.s.mount.lookup(path) !== undefined) await this.s.mount.truncate(path, 0);
    for (let at = 0; at < bytes.length; at += SEGMENT) {
      const segment = bytes.subarray(at, at + SEGMENT);
      if (holes.includes(at / SEGMENT)) segment.fill(0);
      else await this.s.mount.write(path, segment, at);
    }
    await this.s.mount.truncate(path, bytes.length);
    return bytes;
  }

  /** Writes and copies a version. @returns the keys of its containers */
  async archive(...version: Parameters<History['write']>): Promise<string[]> {
    const before = new Set(this.s.containers());
    this.expected.set(version[0], await this.write(...version));
    await this.s.clock.until(this.s.clock.sleep(1000));
    await this.s.once();
    return this.s.containers().filter((key) => !before.has(key));
  }

  /** As `archive`, for a version that the recipe must not return. */
  async archiveUnusable(...version: Parameters<History['write']>): Promise<string[]> {
    const complete = this.expected.get(version[0]) ?? Buffer.of();
    const keys = await this.archive(...version);
    this.expected.set(version[0], complete);
    return keys;
  }
}

/** Blanks the fields of a segment's comment that 0.2.0 did not write. */
function asFirstRelease(container: Buffer): Buffer {
  return Buffer.from(container.toString('latin1')
    .replace(/,"generation":[^}]*\}/, (fields) => '}'.padEnd(fields.length)), 'latin1');
}

/** @returns the directory with the files, and the paths that were reported as not joined */
function recover(t: Test, s: Scene, convert = (bytes: Buffer): Buffer => bytes, after = ''):
{ dir: string; notJoined: string[] } {
  const { dir, remove } = tempDir('recipe');
  t.teardown(remove);
  fs.mkdirSync(join(dir, 'c'));
  for (const [key, { bytes }] of s.near.objects) {
    if (key.startsWith('c/')) fs.writeFileSync(join(dir, key), convert(bytes));
  }
  const script = `${RECIPE?.replace('/archive/', `${dir}/`) ?? ''}\n${after}`;
  const { stdout } = spawnSync('bash', ['--norc', '-c', script], { cwd: dir, encoding: 'utf8' });
  const notJoined = [...stdout.matchAll(/^not joined: \.\/(.*)\.segment\//gm)];
  return { dir: join(dir, 'recovered'), notJoined: notJoined.map(([, path = '']) => path).sort() };
}

function wrongFiles(dir: string, { expected }: History): string[] {
  return [...expected].filter(([path, bytes]) => !fs.existsSync(join(dir, path)) ||
    !fs.statSync(join(dir, path)).isFile() || !fs.readFileSync(join(dir, path)).equals(bytes))
    .map(([path]) => path);
}

async function start(): Promise<History> {
  return new History(await Scene.start(ONE + ON_DEMAND));
}

t.test('the manual and the README on the targets have the same recipe', async (t) => {
  t.equal(`${RECIPE ?? ''}\n`, TAR_RECIPE);
});

t.test('later versions replace earlier ones as a whole', async (t) => {
  const h = await start();
  const odd = '-a size1 \\ "$(x)" *\n';
  for (const [path, first, second] of [['shrank', 3.5, 1.5], ['grew', 1.5, 3], [odd, 3, 2],
    ['was-small', 0.5, 2.5], ['is-small', 2.5, 0.5]] as const) {
    await h.archive(path, 'first', first);
    await h.archive(path, 'second', second);
  }
  // The same size and data version in another inode, of which one segment is missing.
  await h.archive('replaced', 'first', 2);
  h.s.mount.unlink('replaced');
  h.s.near.objects.delete((await h.archiveUnusable('replaced', 'second', 2))[0] ?? '');
  await h.archive('interrupted', 'first', 3);
  h.s.near.objects.delete((await h.archiveUnusable('interrupted', 'second', 3))[2] ?? '');
  await h.archive('corrupt', 'first', 2);
  h.s.near.corrupt((await h.archiveUnusable('corrupt', 'second', 2))[0] ?? '', SEGMENT / 2);
  const expired = await h.archive('expired', 'first', 4);
  await h.archive('expired', 'second', 2);
  h.s.near.objects.delete(expired[0] ?? '');
  h.s.mount.mkdir('user.segment');
  await h.archive(`user.segment/${'0'.repeat(20)}`, 'only', 0.5);

  for (const convert of [undefined, asFirstRelease]) {
    const { dir, notJoined } = recover(t, h.s, convert);
    t.strictSame(wrongFiles(dir, h), []);
    t.strictSame(notJoined, ['corrupt', 'expired', 'interrupted', 'replaced']);
  }
});

t.test('a hole is not filled from an earlier version, and a lost segment is no hole', async (t) => {
  const h = await start();
  const first = new History(h.s);
  for (const [path, holes] of [['middle', [1]], ['ends', [0, 2]]] as const) {
    await first.archive(path, 'first', 3);
    await h.archive(path, 'second', 3, [...holes]);
  }
  await h.archive('lost', 'first', 3);
  h.s.near.objects.delete((await h.archiveUnusable('lost', 'second', 3, [1]))[0] ?? '');
  const now = recover(t, h.s);
  t.strictSame([wrongFiles(now.dir, h), now.notJoined], [[], ['lost']]);

  const old = recover(t, h.s, asFirstRelease);
  t.strictSame([wrongFiles(old.dir, first), old.notJoined], [[], ['ends', 'lost', 'middle']],
    'sparse files of 0.2.0 are reported');
  const byHand = 'join_version middle.segment/*; join_version ends.segment/*';
  t.strictSame(wrongFiles(recover(t, h.s, asFirstRelease, byHand).dir, h), []);
});

t.test('the segment size has doubled', async (t) => {
  const h = await start();
  await h.archive('file', 'first', 4);
  // Cheaper than a file with more than SEGMENTS_MAX segments.
  const effects = h.s.effects.bind(h.s);
  h.s.effects = (volume) => ({ ...effects(volume), tuning: { segmentBytes: 2 * SEGMENT } });
  t.equal((await h.archive('file', 'second', 5)).length, 3);
  for (const convert of [undefined, asFirstRelease]) {
    const { dir, notJoined } = recover(t, h.s, convert);
    t.strictSame([wrongFiles(dir, h), notJoined], [[], []]);
  }
});

t.test('a joined file has its attributes, and a long name is shortened', async (t) => {
  const h = await start();
  const name = 'n'.repeat(255);
  h.s.mount.create(name, 0o100751);
  await h.archive(name, 'only', 2);
  const { dir } = recover(t, h.s);
  const [found = '', ...more] = fs.readdirSync(dir);
  t.match(found, /^n+~[0-9a-f]{16}$/);
  t.strictSame([more, fs.statSync(join(dir, found)).mode], [[], 0o100751]);
  t.ok(h.expected.get(name)?.equals(fs.readFileSync(join(dir, found))));
});
