/**
 * Several faults at once, on a real tree with two targets: one target is wiped, a bit flips on the
 * data device, metadata is lost and repaired, the clock is a year ahead for one run, and `keep`
 * passes. Every file must then read back identical or be named by `status`, and again after a
 * rebuild from the surviving target.
 *
 * The oracle is a manifest that is taken before the faults. The administrator does only what the
 * manual says: repair, and restore the files that the repair lists as removed.
 */
import { execFileSync } from 'node:child_process';
import * as fs from 'node:fs';
import t from 'tap';
import type { Test } from 'tap';
import { describeTree, makeTree } from '../catalogue/tree.js';
import { SHORT_KEEP, SafetyRig, TIMEOUT_MS } from '../safety_rig.js';
import { META_BLOCK_BYTES, SECTOR_BYTES, flipBit, uncheckedBytesOf, zeroMetadata }
  from '../../lib/image_faults.js';
import { nightly, sh, skipWithout, skipWithoutFuse } from '../../lib/mounted.js';
import { repoDir } from '../../lib/shared.js';

const skip = skipWithoutFuse() || skipWithout('faketime') || skipWithout('setfacl');
const POLICY = `${SHORT_KEEP}\nverify_online: 1s`;
const ROTTEN = './rotten';
/** The lost leaf is that of the 110th, and needs as many after it. */
const SOURCE_FILES = nightly() ? 500 : 220;
t.setTimeout(TIMEOUT_MS);

type Manifest = Record<string, string>;

/** Contents and attributes. Restoring a file changes the mtime of its directory. */
async function manifestOf(rig: SafetyRig): Promise<Manifest> {
  const read = (path: Buffer): Buffer =>
    (path.toString().endsWith('/rotten') ? uncheckedBytesOf(path) : fs.readFileSync(path));
  const tree = await describeTree(rig.mnt, { data: true, scoutfs: true, read });
  return Object.fromEntries(Object.entries(tree).map(([path, facts]) =>
    [path, facts.includes('"nlink"') ? facts : facts.replace(/"mtimeNs":"\d+",/, '')]));
}

/** `reference` is the text that marks the sector with the victim's record. */
async function fill(rig: SafetyRig): Promise<{ manifest: Manifest; reference: string }> {
  // If the leaf is rewritten in key order, the victim's sector can reach into the adjacent inodes.
  // They must have no ACL, whose loss changes the mode too, and no checksum that the test needs.
  rig.sh(`mkdir odd; seq 100 >predecessor; seq 7000 >victim; touch neighbour
    for i in 1 2; do setfattr -n user.pad$i -v ${'n'.repeat(700)} neighbour; done`);
  await makeTree(rig.file('odd'), 3 << 20);
  const sources = sh('find host -type f | sort', repoDir).trim().split('\n').slice(0, SOURCE_FILES);
  execFileSync('cp', ['-a', '--parents', ...sources, rig.mnt], { cwd: repoDir });
  rig.sh('echo the first line of a rotten file >rotten; seq 50000 >>rotten');
  // By inode number, so that the leaf has only copied source files on any file system.
  rig.sh(`file=$(find host -type f -printf '%i %p\\n' | sort -n | sed -n '110s/[0-9]* //p')
    setfattr -n user.in-the-lost-leaf "$file"; ln "$file" linked`);
  const reference = rig.releaseWithIsolatedRecord('victim');
  rig.mustArchive('stage', rig.file('victim'));
  const manifest = await manifestOf(rig);
  rig.mustArchive('run', '--once');
  rig.sh('echo data that nothing needs >deleted');
  rig.mustArchive('run', '--once');
  rig.sh('rm deleted');
  rig.mustArchive('release', ...['victim', 'host', 'odd/large', 'odd/sparse'].map((name) =>
    rig.file(name)));
  return { manifest, reference };
}

/** @param excused files whose xattrs the repair has reported as possibly lost */
async function compare(t: Test, rig: SafetyRig, expected: Manifest, excused: string[]):
Promise<void> {
  const problems = rig.problems('--all').join('\n');
  const found = await rig.withAgent(() => manifestOf(rig));
  const facts = (manifest: Manifest, path: string): string | undefined => (excused.includes(path)
    ? manifest[path]?.replace(/"xattrs":\[.*?\]/, '') : manifest[path]);
  const different = Object.keys({ ...expected, ...found })
    .filter((path) => facts(expected, path) !== facts(found, path));
  t.strictSame(different, [ROTTEN], 'every other file is identical',
    { excused, files: different.map((path) => [expected[path], found[path]]) });
  t.throws(() => fs.readFileSync(rig.file(ROTTEN)), { code: 'EIO' }, 'no reader gets its bytes');
  t.match(problems, /'rotten'/, 'status names the corrupt file');
}

t.test('every file is intact or reported', { skip, timeout: TIMEOUT_MS }, async (t) => {
  const rig = await SafetyRig.start(t, ['near', 'far'], POLICY);
  const { manifest, reference } = await fill(rig);

  rig.sh('rm -r ../near/*');
  rig.umount();
  flipBit(rig.data, 'the first line of a rotten file\n1\n');
  zeroMetadata(rig.meta, 'user.in-the-lost-leaf', META_BLOCK_BYTES);
  zeroMetadata(rig.meta, reference, SECTOR_BYTES);
  // Otherwise the repair restricts the mode of a file that straddles the edge of the lost leaf.
  const losses = rig.repair('--keep-permissions');
  const listed = (kind: string): string[] =>
    losses.filter((loss) => loss.kind === kind).flatMap(({ paths }) => paths);
  t.ok(listed('removed').includes('/linked'), 'the repair lists the lost files');
  t.ok(listed('xattrs').includes('/victim'), 'a released file has lost its record');
  t.notOk(listed('xattrs').includes('/rotten'), 'the corrupt file has kept its checksum');
  rig.mount();
  fs.writeFileSync(rig.path('removed'), listed('removed').map((p) => `${rig.mnt}${p}\0`).join(''));
  t.match(rig.archive('restore', '--files-from', rig.path('removed')).json, { problem_count: 0 });

  rig.archive('run', '--once');
  rig.runAYearAhead();
  await rig.passKeep();
  t.strictSame(rig.containersWith('far', 'data that nothing needs\n'), [], 'keep has passed');
  const excused = listed('xattrs').map((path) => `.${path}`);
  await t.test('the repaired volume', (t) => compare(t, rig, manifest, excused));

  await rig.wipe();
  const { json } = rig.archive('rebuild', rig.policyOf(['far'], POLICY));
  t.strictSame((json['problems'] as { path: string }[]).map(({ path }) => `./${path}`), [ROTTEN]);
  await t.test('a rebuild from the surviving target', (t) => compare(t, rig, manifest, excused));

  rig.mustArchive('resolve', rig.file(ROTTEN), '--keep', 'copy');
  t.ok(rig.read(ROTTEN).startsWith('the first line'), 'the good copy of the corrupt file is left');
});
