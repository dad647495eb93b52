/**
 * The script in a target's README.txt, run as written on real objects. It must return the volume's
 * tree or name what it lacks, and must never let anybody read more than the volume did.
 */
import { execFileSync, spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import type { Test } from 'tap';
import t from 'tap';
import { RECIPE } from '../../host/archiver/targets/recipe.js';
import { ACL_GROUP_OBJ, ACL_MASK, ACL_NO_ID, ACL_OTHER, ACL_USER, ACL_USER_OBJ, encodeAcl }
  from '../../host/core/acl.js';
import { repoDir, tempDir } from '../lib/shared.js';
import { DIR, FILE, ROOT, SYMLINK, idOf, keyOf, line, part } from './catalogue/crafted.js';
import { KEYS } from './codec_rig.js';
import { noise } from './conformance.js';
import { ONE, ON_DEMAND, Scene, bytesOf } from './scene.js';
import type { SimNode } from './sim_cluster.js';

const skip = process.getuid?.() !== 0 && 'setting owners needs root';
const SEGMENT = 65_536;
const ACL = 'system.posix_acl_access';
const SHARED_WITH_ONE = Buffer.from(encodeAcl([
  { tag: ACL_USER_OBJ, perm: 6, id: ACL_NO_ID }, { tag: ACL_USER, perm: 4, id: 1002 },
  { tag: ACL_GROUP_OBJ, perm: 0, id: ACL_NO_ID }, { tag: ACL_MASK, perm: 4, id: ACL_NO_ID },
  { tag: ACL_OTHER, perm: 0, id: ACL_NO_ID },
]));
const ODD_NAMES = ['-rf', '--help', 'new\nline\n', '\xff\xfe', '\xc3\xa4', ' a \\ "$(touch x)" * ',
  'n'.repeat(255), '=', 'tree'];
const FORMS = {
  plain: '',
  compressed: ', compress: gzip',
  encrypted: `, encrypt: [${KEYS[0].recipient}], recipients: 1, identity: /id`,
};

const raw = (path: string): Buffer => Buffer.from(path, 'latin1');

interface Result {
  tree: string;
  status: number | null;
  err: string;
}

/** @param before shell commands, run in the directory that gets `recovered` */
function recover(t: Test, { near }: Scene, before = ''): Result {
  const { dir, remove } = tempDir('recipe');
  t.teardown(remove);
  for (const each of ['c', 'n']) fs.mkdirSync(join(dir, 'target', each), { recursive: true });
  for (const [key, { bytes }] of near.objects) fs.writeFileSync(join(dir, 'target', key), bytes);
  const kit = join(dir, 'kit');
  fs.writeFileSync(kit, `[identity /id]\n| ${KEYS[1].identity}\n[spare]\n| ${KEYS[0].identity}\n`);

  const readme = fs.readFileSync(join(dir, 'target', 'README.txt'), 'utf8');
  const script = (/without scoutfs.*?\n\n(.*?)^\S/ms.exec(readme)?.[1] ?? 'false')
    .replace('/archive/', `${dir}/target/`).replace('/root/recovery.kit', kit);
  const { status, stderr } =
    spawnSync('bash', ['--norc', '-c', `${before}\n${script}`], { cwd: dir, encoding: 'utf8' });
  t.equal(fs.statSync(join(dir, 'recovered')).mode & 0o777, 0o700, 'the result is private');
  return { tree: join(dir, 'recovered', 'tree'), status, err: stderr };
}

async function archive(s: Scene): Promise<void> {
  await s.clock.until(s.clock.sleep(1000));
  await s.once();
}

function change(s: Scene, path: string, fields: Partial<SimNode>): void {
  Object.assign(s.mount.dirty(s.mount.find(path).ino), fields);
}

async function compareTrees(t: Test, s: Scene, tree: string, path = ''): Promise<void> {
  const node = s.mount.find(path);
  const place = raw(`${tree}/${path}`);
  const stat = fs.lstatSync(place, { bigint: true });
  t.strictSame([stat.mode, stat.uid, stat.gid, stat.mtimeNs, stat.rdev],
    [...[node.mode, node.uid, node.gid].map(BigInt), node.mtimeNs, node.rdev ?? 0n],
    JSON.stringify(path));
  if (stat.isSymbolicLink()) t.strictSame(fs.readlinkSync(place, 'buffer'), node.target);
  if (stat.isFile()) t.ok(fs.readFileSync(place).equals(await s.read(path)));
  if (!stat.isDirectory()) {
    t.equal(Number(stat.nlink), node.links.length);
    return;
  }

  const names = [...node.entries.keys()].filter((name) => name !== '.scoutfs-archive').sort();
  t.strictSame(fs.readdirSync(place, 'latin1').sort(), names);
  for (const name of names) await compareTrees(t, s, tree, path === '' ? name : `${path}/${name}`);
}

/** A history in which the containers' paths and attributes are outdated. */
async function populate(s: Scene): Promise<void> {
  const { mount } = s;
  for (const path of ['study', 'before', 'empty-dir', 'odd', 'was-dir']) mount.mkdir(path);
  await s.write('study/patients', 'before/f', 'deleted', 'emptied', 'was-dir/f', 'setuid', 'acl');
  await mount.write('large', noise(3.5 * SEGMENT, 1));
  await mount.write('sparse', bytesOf('sparse', SEGMENT), SEGMENT);
  await mount.truncate('sparse', 3 * SEGMENT);
  for (const name of ODD_NAMES) await s.write(`odd/${name}`);
  await archive(s);

  mount.rename('before', ODD_NAMES[2] ?? '');
  for (const path of ['deleted', 'was-dir/f', 'was-dir']) mount.unlink(path);
  mount.symlink('study', 'was-dir');
  mount.symlink('-\xff\n', 'dangling');
  mount.link('study/patients', 'odd/hard-link');
  mount.create('hole');
  mount.create('fifo', 0o10640);
  await mount.truncate('hole', 10_000);
  for (const path of ['emptied', 'large']) await mount.truncate(path, 0);
  await mount.write('large', noise(1.5 * SEGMENT, 2));
  await mount.write('duplicate', bytesOf('setuid'));
  change(s, 'study', { mode: 0o42770, uid: 1001, gid: 2001 });
  change(s, 'setuid', { mode: 0o106750, uid: 1001, gid: 2001, mtimeNs: -1_500_000_000n });
  change(s, 'dangling', { uid: 1002 });
  change(s, 'acl', { mode: 0o100640 });
  mount.setXattr('acl', ACL, SHARED_WITH_ONE);
  mount.setXattr('acl', 'user.empty', '');
  await archive(s);
}

t.test('the manual has the same script', async (t) => {
  const page = fs.readFileSync(join(repoDir, 'docs', 'reference', 'archive-format.md'), 'utf8');
  t.ok(page.includes(RECIPE));
});

for (const [form, options] of Object.entries(FORMS)) {
  t.test(`the tree comes back from a target that is ${form}`, { skip }, async (t) => {
    const s = await Scene.start(`targets: {near: {folder: /n${options}}}\n${ON_DEMAND}`);
    await populate(s);
    const { tree, status, err } = recover(t, s);
    t.strictSame([status, err], [0, '']);
    await compareTrees(t, s, tree);
    t.strictSame(execFileSync('getfattr', ['--only-values', '-n', ACL, 'acl'], { cwd: tree }),
      SHARED_WITH_ONE);
  });
}

t.test('what cannot be recovered is named, and is not exposed', { skip }, async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.write('acl', 'corrupt', 'intact');
  change(s, 'acl', { mode: 0o100640 });
  s.mount.setXattr('acl', ACL, SHARED_WITH_ONE);
  await s.mount.write('large', noise(2 * SEGMENT, 1));
  await archive(s);
  const earlier = s.containers();
  await s.mount.write('large', noise(2 * SEGMENT, 2));
  await archive(s);
  s.near.objects.delete(s.containers().find((key) => !earlier.includes(key)) ?? '');
  s.corrupt(s.near, 'corrupt');

  const { tree, status, err } = recover(t, s, 'setfattr() { return 127; }');
  t.strictSame([status, fs.readdirSync(tree).sort()], [1, ['acl', 'intact']]);
  t.strictSame(err.match(/^tree\/\w+/gm)?.sort(), ['tree/acl', 'tree/corrupt', 'tree/large']);
  t.equal(fs.statSync(join(tree, 'acl')).mode, 0o100600);

  t.match(recover(t, s, 'setfacl -m d:u:1002:rx .'), { status: 1, err: /default ACL/ });
  s.near.objects.delete([...s.near.objects.keys()].find((key) => /^n\/\d/.test(key)) ?? '');
  t.match(recover(t, s), { status: 1, err: /cannot read catalogue part/ });
});

t.test('an older version does not get later permissions', { skip }, async (t) => {
  const s = await Scene.start(`${ONE}after: 1h\n`);
  await s.write('f');
  await s.clock.until(s.clock.sleep(7_200_000));
  await archive(s);
  await s.mount.write('f', bytesOf('edited'));
  await archive(s);

  const { tree, status, err } = recover(t, s);
  t.strictSame([status, fs.readdirSync(tree)], [1, []]);
  const older = /^tree\/f: .*(inodes\/\d+) is an older version/m.exec(err)?.[1] ?? '';
  t.strictSame(fs.readFileSync(join(tree, '..', older)), bytesOf('f'));
});

t.test('names in a damaged catalogue stay inside the tree', { skip }, async (t) => {
  const s = await Scene.start(ONE);
  const lines = [ROOT, line(2, DIR, [[1, 'd']]),
    line(3, SYMLINK, [[1, 'link']], { target: Buffer.from('2') }), line(4, FILE, [[3, 'below']]),
    line(5, FILE, [[1, '../escaped'], [1, '..'], [1, '']]), line(6, DIR, [[6, 'cycle']]),
    line(7, FILE, [[2, 'taken']]), line(8, DIR, [[2, 'taken']])];
  s.near.objects.set(keyOf(1), { bytes: part(1, lines), state: 'warm' });

  const { tree, status } = recover(t, s);
  t.strictSame([status, fs.readdirSync(tree, { recursive: true }).sort()],
    [1, ['d', 'd/taken', 'link']]);
  t.ok(fs.statSync(join(tree, 'd/taken')).isDirectory(), 'the latest line gets a name');
  t.strictSame(fs.readdirSync(join(tree, '../inodes')).sort(), ['4', '5', '6', '7']);
});

t.test('the newest timeline counts, and only the parts of its chain', { skip }, async (t) => {
  const s = await Scene.start(ONE);
  const put = (key: string, bytes: Buffer): void => {
    s.near.objects.set(key, { bytes, state: 'warm' });
  };
  put(keyOf(1), part(1, [ROOT, line(2, FILE, [[1, 'first']])]));
  put(keyOf(2), part(2, [line(3, FILE, [[1, 'interim']])]));
  put(keyOf(4), part(4, [line(4, FILE, [[1, 'abandoned']])], { previous: 1 }));
  put(`n/${idOf(3).slice(0, 12)}.0000000000003000-0001abcdef000000.gz`,
    part(3, [line(5, FILE, [[1, 'recovered']])], { previous: 1 }));

  const { tree, status } = recover(t, s);
  t.strictSame([status, fs.readdirSync(tree).sort()], [0, ['first', 'recovered']]);
});
