/**
 * `archive restore` and `archive adopt` on real mounts.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import type { Test } from 'tap';
import { ArchiveRig } from '../catalogue/rig.js';
import { describeTree, makeTree } from '../catalogue/tree.js';
import { sh, skipWithoutFuse } from '../../lib/mounted.js';

const skip = skipWithoutFuse();
const now = (): string => new Date().toISOString();

async function newRig(t: Test): Promise<ArchiveRig> {
  const rig = new ArchiveRig('restore');
  t.teardown(() => { rig.end(); });
  await rig.wipe();
  rig.writePolicy({ near: rig.folder('near'), far: rig.folder('far') });
  rig.mustArchive('init', rig.policy);
  return rig;
}

function corruptContainers(rig: ArchiveRig, target: string): void {
  for (const name of fs.readdirSync(join(rig.dir, target, 'c'))) {
    const path = join(rig.dir, target, 'c', name);
    fs.writeFileSync(path, Buffer.alloc(fs.statSync(path).size, 1));
  }
}

t.test('restore', { skip }, async (t) => {
  const rig = await newRig(t);
  const [tree, note] = [join(rig.mnt, 'top/tree'), join(rig.mnt, 'note')];
  const read = (path: string): string => fs.readFileSync(path, 'utf8');
  fs.mkdirSync(tree, { recursive: true });
  await makeTree(tree, 3 << 20);
  fs.writeFileSync(note, 'first');
  rig.mustArchive('run', '--once');
  const firstTime = now();
  const original = await describeTree(tree, { scoutfs: true, data: true });
  const portable = await describeTree(tree, { data: true });
  rig.must('set-attr-x', '--retention', '0', join(tree, 'retained'));
  sh('rm -r top; echo -n second >note', rig.mnt);
  rig.mustArchive('run', '--once');

  sh('setfacl -d -m u:1234:rwx .', rig.mnt);
  rig.mustArchive('restore', tree);
  t.strictSame(await describeTree(tree, { scoutfs: true, data: true }), original,
    'a deleted tree comes back in place, online, without a time being given');
  t.match(rig.mustArchive('restore', tree), { files: 0, problem_count: 0 }, 'a second run');

  t.match(rig.archive('restore', note, '--at', firstTime),
    { status: 1, err: /^note: exists; use --overwrite/ });
  t.equal(read(note), 'second');
  rig.mustArchive('restore', 'note', '--at', firstTime, '--to', `${note}.old`);
  t.strictSame([read(note), read(`${note}.old`)], ['second', 'first']);
  rig.mustArchive('restore', note, '--at', firstTime, '--overwrite');
  t.equal(read(note), 'first');
  t.match(rig.archive('restore', join(rig.mnt, 'never')), { status: 1, out: /not in catalogue/ });
  t.match(rig.archive('restore', note, '--at', '3d'), { status: 1, out: /catalogue begins at/ });

  corruptContainers(rig, 'near');
  const elsewhere = join(rig.dir, 'elsewhere');
  t.match(rig.archive('restore', 'top/tree', '--policy', rig.policy, '--to', elsewhere),
    { status: 0, err: /SHA-256 mismatch; used another copy/ });
  t.strictSame(await describeTree(elsewhere, { data: true }), portable, 'on another file system');
  corruptContainers(rig, 'far');
  t.match(rig.archive('restore', note, '--overwrite'), { status: 1, err: /no readable copy/ });
  t.equal(read(note), 'first', 'bad copies replace nothing');
  t.strictSame(fs.readdirSync(rig.mnt).sort(), ['note', 'note.old', 'top']);
});

t.test('hidden xattrs of a symlink and a FIFO', { skip }, async (t) => {
  const rig = await newRig(t);
  const tag = 'scoutfs.hide.srch.tag';
  sh(`ln -s a link; ln -s b plain; mkfifo fifo; setfattr -h -n ${tag} -v 1 link fifo`, rig.mnt);
  rig.mustArchive('run', '--once');
  sh(`rm link fifo; setfattr -h -n ${tag} -v 2 plain`, rig.mnt);

  rig.mustArchive('restore', '--overwrite', 'link', 'fifo', 'plain');
  t.equal(sh(`getfattr -h --only-values -n ${tag} link fifo plain 2>&1 | sort`, rig.mnt)
    .replace(/plain: .*No such attribute\n/, '').trim(), '11');
});

t.test('many paths, older versions, and a target that is down', { skip }, async (t) => {
  const rig = await newRig(t);
  const [list, out] = [join(rig.dir, 'list'), join(rig.dir, 'out')];
  const odd = `"d/$(printf 'a\\nb\\377')"`;
  sh(`mkdir d e; echo odd >${odd}; echo linked >d/x; ln d/x e/y; echo first >e/edited; `
    + `find d/* e/y -print0 >${list}`, rig.mnt);
  rig.mustArchive('run', '--once');
  fs.writeFileSync(rig.policy, fs.readFileSync(rig.policy, 'utf8').replace('0s', '1h'));
  rig.mustArchive('policy', rig.policy);
  sh('rm -r d e/y; echo second >e/new; mv e/new e/edited', rig.mnt);
  rig.mustArchive('run', '--once');

  t.match(rig.mustArchive('restore', '--files-from', list), { files: 2, hard_links: 1 });
  t.equal(sh(`cat ${odd} e/y; stat -c %h d/x`, rig.mnt).trim(), 'odd\nlinked\n2');
  t.match(rig.mustArchive('restore', 'e'), { files: 0, older_count: 0 }, 'the newest is there');
  t.match(rig.mustArchive('restore', 'e/edited', join(rig.mnt, 'd/x'), '--to', out),
    { destination: out, older: [{ path: 'e/edited', size: 6, newer: 'not_copied' }] });
  t.equal(sh('cat e/edited d/x', out).trim(), 'first\nlinked');
  t.match(rig.archive('restore', 'e', rig.dir), { status: 1, out: /is not in the mount/ });
  fs.writeFileSync(list, `${rig.mnt}/d/x\n${rig.mnt}/e/y\n`);
  t.match(rig.mustArchive('restore', '--files-from', list), { unchanged: 2 }, 'one path per line');

  fs.renameSync(join(rig.dir, 'far'), join(rig.dir, 'unmounted'));
  rig.mustArchive('restore', 'd/x', '--to', join(out, 'x'));
  t.match(rig.archive('restore', 'd/x', '--policy', rig.policy, '--to', join(out, 'x')),
    { status: 1, json: { catalogue: { may_be_stale: true } } }, 'only the volume knows the newest');
  fs.renameSync(join(rig.dir, 'unmounted'), join(rig.dir, 'far'));

  await rig.wipe();
  t.match(rig.archive('rebuild', rig.policy), { status: 4, json: { older: [{ path: 'e/edited' }] } });
  rig.mustArchive('run', '--once');
  sh('mv near/c near.c; mv far/c far.c', rig.dir);
  t.match(rig.archive('restore', 'e/edited'), { status: 1, err: /^edited: no readable copy/m },
    'an offline file without a copy is not "already there"');
  sh('mv near.c near/c; mv far.c far/c', rig.dir);
  t.equal(await rig.withAgent(() => fs.promises.readFile(join(rig.mnt, 'e/edited'), 'utf8')),
    'first\n');
});

t.test('an older dump is loaded offline and adopts the archive', { skip }, async (t) => {
  const rig = await newRig(t);
  const dump = join(rig.dir, 'dump');
  const read = (name: string): Promise<string> => fs.promises.readFile(join(rig.mnt, name), 'utf8');
  sh('mkdir d; echo -n old >d/old; echo -n before >changed; echo -n gone >deleted', rig.mnt);
  rig.mustArchive('run', '--once');
  t.strictSame(rig.mustArchive('adopt'), { adopted: false, parts: 0, containers: 0, records: 0,
    missing_copies: 0, problem_count: 0, problems: [], newer: [], suspect_count: 0, suspects: [],
    diverged: [], losses: [], removed_count: 0, returned_count: 0,
    newer_counts: { created: 0, changed: 0, renamed: 0, deleted: 0 }, quarantined: 0, open_tips: [],
    owner: { owned: true, reason: '', interim: false } });
  sh('echo -n pending >copied-after-the-dump', rig.mnt);
  rig.umount();
  rig.must('dump-metadata', rig.meta, dump);
  rig.mount();
  sh('echo -n newer >d/newer; echo -n after >changed; rm deleted', rig.mnt);
  rig.mustArchive('run', '--once');
  const lastTime = now();
  rig.umount();

  rig.makeImages();
  rig.must('load-metadata', '--offline', dump, rig.meta, rig.data);
  rig.mount();
  const objects = (): string => sh('find near far -type f | sort', rig.dir);
  const before = objects();
  sh('echo -n new >new', rig.mnt);
  t.match(rig.archive('run', '--once'), { status: 1, err: /archive adopt/ });
  t.equal(await rig.withAgent(() => read('d/old')), 'old', 'it stages without being the owner');
  t.equal(objects(), before, 'and writes nothing');

  // The agent may have restored the record of 'copied-after-the-dump' already, and its ledger.
  const ledgers = () => Number(sh('find .scoutfs-archive/containers -type f | wc -l', rig.mnt));
  const containers = 2 - ledgers();
  t.match(rig.mustArchive('adopt'), { adopted: true, containers, problem_count: 0 });
  t.equal(ledgers(), 2, 'one ledger from the dump, and one from after it');
  rig.mustArchive('run', '--once');
  const names = ['changed', 'deleted', 'copied-after-the-dump', 'new'];
  t.strictSame(await rig.withAgent(() => Promise.all(names.map(read))),
    ['before', 'gone', 'pending', 'new']);
  t.match(rig.archive('restore', join(rig.mnt, 'd/newer')), { status: 1, err: /has forked/ });
  rig.mustArchive('restore', join(rig.mnt, 'changed'), '--at', lastTime, '--overwrite');
  t.strictSame([await read('d/newer'), await read('changed')], ['newer', 'after']);

  rig.must('recover', '--discard', '--yes', rig.mnt);
  rig.mustArchive('run', '--once');
  const adopted = await describeTree(rig.mnt, { scoutfs: true, allTimes: true, data: true });
  await rig.wipe();
  rig.mustArchive('rebuild', rig.policy);
  t.strictSame(await rig.withAgent(() =>
    describeTree(rig.mnt, { scoutfs: true, allTimes: true, data: true })), adopted);
});
