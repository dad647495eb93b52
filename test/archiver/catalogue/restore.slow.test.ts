/**
 * `archive restore --policy` with catalogues that no volume would write, and with symlinks in the
 * way: it must write only below its destination. Needs no mount.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import type { Test } from 'tap';
import { parseAt } from '../../../host/cli/archive/recovery.js';
import type { Ran } from '../../lib/cli.js';
import { scoutfs } from '../../lib/cli.js';
import { tempDir } from '../../lib/shared.js';
import { ARCHIVE, DIR, FILE, ROOT, SYMLINK, keyOf, line, part } from './crafted.js';

function archiveWith(t: Test, parts: (outside: string) => Record<number, Buffer>):
{ dir: string; list(name: string): string[]; restore(...args: string[]): Promise<Ran> } {
  const { dir, remove } = tempDir('restore');
  t.teardown(remove);
  for (const name of ['target', 'target/n', 'outside', 'to']) fs.mkdirSync(join(dir, name));
  fs.writeFileSync(join(dir, 'outside/file'), 'untouched');
  fs.writeFileSync(join(dir, 'target/scoutfs-archive.json'),
    JSON.stringify({ format: 1, archive: ARCHIVE }));
  for (const [number, bytes] of Object.entries(parts(join(dir, 'outside')))) {
    fs.writeFileSync(join(dir, 'target', keyOf(Number(number))), bytes);
  }
  fs.writeFileSync(join(dir, 'policy'),
    `targets: {near: {folder: ${JSON.stringify(join(dir, 'target'))}}}\nrules: [{copies: [near]}]`);
  const list = (name: string): string[] => fs.readdirSync(join(dir, name), { withFileTypes: true })
    .flatMap((e) => e.isDirectory() ? list(join(name, e.name)) : [join(name, e.name)]).sort();
  return { dir, list, restore: (...args) =>
    scoutfs(dir, 'archive', 'restore', '--policy', 'policy', '--to', 'to', ...args) };
}

t.test('names and symlinks in the catalogue or the destination lead nowhere else', async (t) => {
  const a = archiveWith(t, (outside) => ({ 1: part(1, [ROOT,
    line(2, FILE, [[1, '../outside/new'], [1, `${outside}/new`], [1, 'good']]),
    line(3, DIR, [[1, '..']]), line(4, FILE, [[3, 'up']]),
    line(5, DIR, [[1, 'trap']]), line(6, FILE, [[5, 'through a catalogued symlink']]),
    line(7, SYMLINK, [[1, 'trap'], [1, 'trap2']], { target: Buffer.from(outside), mtime: 5n }),
    line(8, FILE, [[7, 'below a symlink']]),
    line(9, DIR, [[1, 'dir-link']]), line(10, FILE, [[9, 'through an existing symlink']]),
    line(11, FILE | 0o4777, [[1, 'file-link']]), line(12, DIR, [[12, 'loop']]),
    line(13, FILE, [[1, '\x1b[2J\n\xff']], { size: 5n }),
  ]) }));
  fs.symlinkSync('../outside', join(a.dir, 'to/dir-link'));
  fs.symlinkSync('../outside/file', join(a.dir, 'to/file-link'));
  const outside = (): unknown => ['outside', 'outside/file'].map((name) =>
    fs.statSync(join(a.dir, name), { bigint: true }).ctimeNs);
  const before = outside();
  const first = await a.restore('/');
  t.equal(first.status, 1);
  t.strictSame(first.stderr.trimEnd().split('\n').map((text) => text.split(':')[0]).sort(),
    ['\\x1b[2J\\x0a\\xff', 'dir-link', 'file-link'], 'problems are listed with escaped names');
  await a.restore('/', '--overwrite');
  t.ok(fs.lstatSync(join(a.dir, 'to/file-link')).isFile(), 'the symlink itself is replaced');
  t.strictSame(a.list('to'), ['to/dir-link', 'to/file-link', 'to/good', 'to/trap', 'to/trap2']);
  t.strictSame(outside(), before);
  t.strictSame(fs.readdirSync(a.dir).sort(), ['outside', 'policy', 'target', 'to']);
  t.match(await a.restore('../x'), { status: 1, stderr: /not a path that can be restored/ });
});

t.test('a tree may be deeper than PATH_MAX', async (t) => {
  const name = 'd'.repeat(255);
  const a = archiveWith(t, () => ({ 1: part(1, [ROOT, line(99, FILE, [[21, 'a'], [21, 'b']]),
    ...Array.from({ length: 20 }, (_, i) => line(i + 2, DIR, [[i + 1, name]]))]) }));
  const { status, stdout } = await a.restore('/', '--json');
  const middle = join(a.dir, 'to', ...Array<string>(10).fill(name));
  fs.renameSync(middle, join(a.dir, 'half'));
  t.match([status, JSON.parse(stdout)], [0, { directories: 20, files: 1, hard_links: 1 }]);
  t.equal(a.list('half').length, 2);
});

t.test('a gap stops it unless it is accepted, and then it still fails', async (t) => {
  const a = archiveWith(t, () =>
    ({ 1: part(1, [ROOT, line(2, FILE, [[1, 'a']])]), 3: part(3, [line(3, FILE, [[1, 'b']])]) }));
  t.match(await a.restore('/'), { status: 1, stderr: /part 2 is missing .* --allow-gaps/ });
  t.strictSame(a.list('to'), []);
  t.match(await a.restore('/', '--allow-gaps'), { status: 1, stderr: /warning: .*part 2/ });
  t.strictSame(a.list('to'), ['to/a', 'to/b']);
});

t.test('versions prints times that restore takes', async (t) => {
  const a = archiveWith(t, () => ({ 1: part(1, [ROOT, line(2, FILE, [[1, 'a']])]),
    2: part(2, [ROOT]), 3: part(3, [line(2, FILE | 0o111, [[1, 'a']])]) }));
  const versions = (...args: string[]): Promise<Ran> =>
    scoutfs(a.dir, 'archive', 'versions', '--policy', 'policy', ...args);
  const { status, stdout } = await versions('a');
  const rows = stdout.trimEnd().split('\n').map((row) => row.split(/ +/).slice(0, 3));
  t.strictSame([status, rows], [0, [['AT', 'TYPE', 'MODE'],
    ['1970-01-01T00:00:01.000Z', 'file', '0644'], ['1970-01-01T00:00:03.000Z', 'file', '0755']]]);
  await a.restore('a', '--at', rows[1]?.[0] ?? '');
  t.equal(fs.statSync(join(a.dir, 'to/a')).mode, FILE);
  t.match(JSON.parse((await versions('/a', '--json')).stdout),
    { path: 'a', complete: true, versions: [{ part: 1, time_ms: 1000 }, { mode: 0o755 }] });
  t.match(await versions('\x1b[2J'), { status: 1, stderr: /\\x1b\[2J: no version .* check the/ });
  t.match(await versions('/'), { status: 1, stderr: /give a path below it/ });
  t.match(await versions('../a'), { status: 1, stderr: /not a path that can be restored/ });
  t.match([await versions(), await versions('a', 'b')], [{ status: 2 }, { status: 2 }]);
});

t.test('times', async (t) => {
  const noon = Date.UTC(2026, 0, 31, 12);
  t.strictSame(['2026-01-31T12:00:00Z', '2026-01-31 12:00:00 UTC', '2026-01-31T13:30+01:30',
    '2026-01-31T07:00:00,25-0500', `@${noon / 1000}`, `@${noon / 1000}.5`, '2h', '1d ago']
    .map((text) => parseAt(text, noon) - noon),
  [999, 999, 999, 250, 999, 500, -7_200_000, -86_400_000]);
  t.equal(parseAt('2026-01-31', 0), new Date(2026, 0, 31).getTime() + 999, 'local time');
  for (const bad of ['', '2026-02-30', '2026-01-31T25:00', '1769860800', 'yesterday', '-2h']) {
    t.throws(() => parseAt(bad, noon), { name: 'UsageError' }, bad);
  }
});
