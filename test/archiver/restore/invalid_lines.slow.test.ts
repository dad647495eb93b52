/** A catalogue line that cannot be decoded affects its own inode, and is named. */
import t from 'tap';
import type { Test } from 'tap';
import { TableBuilder } from '../../../host/archiver/catalogue/index/records.js';
import { decodeLine, encodeLine } from '../../../host/archiver/catalogue/line.js';
import { utcText } from '../../../host/archiver/catalogue/part_text.js';
import { FileCommands } from '../../../host/archiver/commands/file_commands.js';
import { OfflinePlan } from '../../../host/archiver/recovery/offline/plan.js';
import { DIR, FILE, inode, line } from '../catalogue/crafted.js';
import { SIM_PLAN_EFFECTS } from '../forks/offline.js';
import { AT_ONCE, ONE, ON_DEMAND, Scene } from '../scene.js';
import { Archive, archived, file, findings } from './archive.js';

const EARLIEST_NS = -(2n ** 63n) * 1_000_000_000n;

const spoiled = (text: string): string => text.replace('"uid":', '"mtime":"x","uid":')
  .replace(/"mtime":"\d+"/, '"mtime":"x"');

/** Part 1 has the files `a/f` (inode 4) and `b/g` (inode 5). */
async function twoDirectories(t: Test, alter = (lines: string[]) => lines): Promise<Archive> {
  const a = new Archive(t);
  const [f, g] = await a.pack([a.near], 'f', 'g');
  a.part(alter([line(2, DIR, [[1, 'a']]), line(3, DIR, [[1, 'b']]), archived(4, [[2, 'f']], f),
    archived(5, [[3, 'g']], g)]));
  return a;
}

async function hasPlan(a: Archive): Promise<boolean> {
  await using recovery = await a.open({});
  return await OfflinePlan.make(recovery, { fmtVers: 2, ...SIM_PLAN_EFFECTS }) !== null;
}

t.test('only the results that can lack the inode have status 1', async (t) => {
  const a = await twoDirectories(t);
  a.part([spoiled(line(6, FILE, [[2, 'new']]))]);
  const statuses: number[] = [];
  for (const path of ['b', 'a/f', 'a', '/']) statuses.push((await a.restore(path)).status);
  t.strictSame([statuses, a.files()], [[0, 0, 1, 1], { 'a/f': 'f', 'b/g': 'g' }]);

  const { status, leaves, openTips } = await a.rebuild();
  t.equal(openTips.length, 1, "the inode's copy does not expire");
  t.strictSame([status, [...leaves.keys()]], [1, ['a/f', 'b/g']]);
  t.match(a.err, /^inode 6 \(new in directory inode 2\): .*invalid mtime/);
  t.notOk(await hasPlan(a));

  a.part(['{"ino":7,"links":']);
  t.strictSame([(await a.restore('b')).status, (await a.restore('b/g')).status], [1, 0],
    'an inode without readable names can be in any directory');
});

t.test('an earlier line does not pass for the latest', async (t) => {
  const a = await twoDirectories(t);
  a.part([spoiled(line(4, FILE, [[1, 'moved']]))]);
  t.strictSame([(await a.restore('a/f')).status, a.files()], [1, { f: 'f' }]);
  t.match(a.err, /^inode 4 /);
});

t.test('a directory without a valid line keeps its entries', async (t) => {
  const a = await twoDirectories(t, (lines) => lines.with(0, spoiled(lines[0] as string)));
  t.strictSame([findings(await a.restore('/')), a.files()],
    [['a attribute'], { 'a/f': 'f', 'b/g': 'g' }]);
  t.equal(a.stat('a').mode & 0o777, 0o700);
});

t.test('a superseded line does not count', async (t) => {
  const a = await twoDirectories(t, (lines) => [...lines, spoiled(line(6, FILE, [[2, 'new']]))]);
  a.part([line(6, FILE, [[2, 'new']])]);
  t.strictSame([(await a.rebuild()).status, await hasPlan(a)], [0, true]);
});

t.test('an index that has rejected valid lines does not hide them', async (t) => {
  const a = await twoDirectories(t);
  const { add } = TableBuilder.prototype as { add: TableBuilder['add'] };
  TableBuilder.prototype.add = function (this: TableBuilder, { header, size }) {
    return add.call(this, { header, size, batches: () => [['invalid']] });
  };
  await a.index().finally(() => { TableBuilder.prototype.add = add; });
  t.match(await a.versions('a/f'), { isComplete: true, versions: [{ atMs: 1000 }] });
});

t.test('a file whose line the reader would reject is named, and not released', async (t) => {
  const s = await Scene.start(ONE + AT_ONCE);
  await s.write('corrupt', 'other');
  const node = s.mount.find('corrupt');
  node.mtimeNs = 10n ** 29n;
  await s.once();
  t.strictSame(s.offline('corrupt', 'other'), ['other']);
  t.strictSame((await s.with((ctx) => ctx.catalogue.status())).failed, [Number(node.ino)]);
});

t.test('`copy` fails for a file below a directory without a line', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  s.mount.mkdir('corrupt');
  await s.write('corrupt/file', 'other');
  s.mount.find('corrupt').mtimeNs = 10n ** 29n;
  await s.once();
  const files = ['corrupt/file', 'other'].map((path) => ({ path, ino: s.mount.find(path).ino }));
  const failed: string[] = [];
  await s.with((ctx) => FileCommands.run(ctx, (commands) =>
    commands.copy(files, ({ path }) => failed.push(path))));
  t.strictSame(failed, ['corrupt/file']);
});

t.test('release 0.7.0 accepts the line of the earliest time', async (t) => {
  const original = inode(2, FILE, [[1, 'f']], { mtime: EARLIEST_NS });
  const text = encodeLine(original);
  t.strictSame(decodeLine(text), original);
  t.match(JSON.parse(text), { mtime: /^-9223372036854775807000000000$/ });
});

t.test('an older version with any mtime can be reported', async (t) => {
  const a = new Archive(t);
  a.part([archived(2, [[1, 'f']], (await a.pack([a.near], 'f'))[0], { mtime: EARLIEST_NS })]);
  a.part([file(2, [[1, 'f']], 2, 9)]);
  t.strictSame(findings(await a.rebuild()), ['f older not_copied']);
  t.equal(utcText(Date.UTC(10_000, 0, 1)), '+010000-01-01 00:00:00 UTC');
});
