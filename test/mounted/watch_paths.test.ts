/**
 * No name that a user can create ends a walk: paths longer than PATH_MAX and than any INO_PATH
 * result, any bytes in a name, and more links than one change carries.
 */
import * as fs from 'node:fs';
import t from 'tap';
import { PATHS_BYTES_MAX } from '../../host/api/changes.js';
import { openFilesystem } from '../../host/index.js';
import type { Change } from '../../host/index.js';
import { Rig, skipWithoutFuse } from '../lib/mounted.js';

const DIR = 'd'.repeat(255);
/** Every byte that a name may have. */
const ALL_BYTES = Buffer.from(Array.from({ length: 255 }, (_, i) => i + 1).filter((b) => b !== 47));
/** Paths at these depths are longer than 4 KiB and than 64 KiB. */
const [DEEP, DEEPER] = [17, 260];

function prefix(depth: number): string {
  return `${DIR}/`.repeat(depth);
}

/** Runs `fn` with a short path to the directory at a depth, which it creates. */
function inDepth(root: string, depth: number, fn: (dir: string) => void): void {
  let fd = fs.openSync(root, 'r');
  for (let i = 0; i < depth; i++) {
    const next = `/proc/self/fd/${fd}/${DIR}`;
    if (!fs.existsSync(next)) fs.mkdirSync(next);
    const parent = fd;
    fd = fs.openSync(next, 'r');
    fs.closeSync(parent);
  }
  fn(`/proc/self/fd/${fd}`);
  fs.fsyncSync(fd);
  fs.closeSync(fd);
}

void t.test('unusual paths', { skip: skipWithoutFuse() }, async (t) => {
  const rig = new Rig('watch-paths');
  t.teardown(() => { rig.end(); });
  await rig.mkfs();
  rig.mount();
  const { mnt } = rig;
  fs.writeFileSync(`${mnt}/linked`, 'x');
  inDepth(mnt, DEEP, (dir) => {
    fs.linkSync(`${mnt}/linked`, `${dir}/one`);
    fs.linkSync(`${mnt}/linked`, `${dir}/two`);
    fs.writeFileSync(Buffer.concat([Buffer.from(`${dir}/`), ALL_BYTES]), 'x');
  });
  inDepth(mnt, DEEPER, (dir) => { fs.linkSync(`${mnt}/linked`, `${dir}/three`); });
  fs.writeFileSync(`${mnt}/later`, 'x');
  inDepth(mnt, 0, () => undefined);

  const linked = ['linked', `${prefix(DEEP)}one`, `${prefix(DEEP)}two`, `${prefix(DEEPER)}three`]
    .sort();
  const lines = rig.must('watch', '-p', mnt).trimEnd().split('\n')
    .map((l) => JSON.parse(l) as { paths: string[]; paths_base64?: string[] });
  t.equal(lines.length, 3, 'one line for each file');
  t.strictSame(lines[0]?.paths.sort(), linked, 'long and short paths of one inode');
  t.strictSame(lines[1]?.paths_base64,
    [Buffer.concat([Buffer.from(prefix(DEEP)), ALL_BYTES]).toString('base64')], 'any bytes');
  t.strictSame(lines[2]?.paths, ['later'], 'the walk continues');
  const { ino } = fs.statSync(`${mnt}/linked`, { bigint: true });
  t.strictSame(rig.must('ino-path', '-p', mnt, String(ino)).trimEnd().split('\n').sort(), linked);

  const links = Math.ceil(PATHS_BYTES_MAX / prefix(DEEPER).length);
  inDepth(mnt, DEEPER, (dir) => {
    for (let i = 0; i < links; i++) fs.linkSync(`${mnt}/linked`, `${dir}/${i}`);
  });
  await using mount = await openFilesystem(mnt);
  const all: Change[] = [];
  for await (const change of mount.changes({ index: 'meta' })) all.push(change);
  t.equal(all.length, 1 + DEEPER + 3, 'the root, every directory and every file');
  t.strictSame(all.filter((c) => c.pathsTruncated === true).map((c) => c.ino), [ino],
    'only the change with too many paths is truncated');
  const paths = new Set<string>();
  for await (const path of mount.paths(ino)) paths.add(path);
  t.equal(paths.size, linked.length + links, 'paths() lists them all');
});
