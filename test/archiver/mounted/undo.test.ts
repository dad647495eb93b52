/** Undoing a mass overwrite, and rolling a dump forward, on real mounts. Neither moves data. */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import type { Test } from 'tap';
import { nightly, sh, skipWithoutFuse } from '../../lib/mounted.js';
import { ArchiveRig } from '../catalogue/rig.js';
import { describeTree, makeTree } from '../catalogue/tree.js';

const FILES = nightly() ? 10_000 : 200;
const options = { skip: skipWithoutFuse(), timeout: 900_000 };
t.setTimeout(options.timeout);

async function newRig(t: Test): Promise<ArchiveRig> {
  const rig = new ArchiveRig('undo');
  t.teardown(() => { rig.end(); });
  await rig.wipe();
  rig.writePolicy({ near: rig.folder('near') });
  rig.mustArchive('init', rig.policy);
  return rig;
}

/** Meanwhile the containers are all zeros, so that any read fails its checksum. */
function withoutTransfers(t: Test, rig: ArchiveRig, work: () => void): void {
  const dir = join(rig.dir, 'near/c');
  const saved = new Map(fs.readdirSync(dir).map((name) => [name, fs.readFileSync(join(dir, name))]));
  for (const [name, { length }] of saved) {
    fs.writeFileSync(join(dir, name), Buffer.alloc(length));
    fs.utimesSync(join(dir, name), 0, 1);
  }
  work();
  t.strictSame(fs.readdirSync(dir).map((name) => [name, fs.statSync(join(dir, name)).atimeMs]),
    [...saved.keys()].map((name) => [name, 0]), 'no container was read or written');
  for (const [name, bytes] of saved) fs.writeFileSync(join(dir, name), bytes);
}

t.test(`${FILES} released files are overwritten, and restored as released`, options, async (t) => {
  const rig = await newRig(t);
  const top = join(rig.mnt, 'data');
  const paths = Array.from({ length: FILES }, (_, i) => join(top, `${Math.floor(i / 100)}/${i}`));
  const archiveAll = (word: string): void => {
    for (const path of paths) fs.writeFileSync(path, `${word} ${path}`);
    rig.mustArchive('run', '--once');
    rig.mustArchive('release', top);
  };
  for (let i = 0; i < FILES / 100; i++) fs.mkdirSync(join(top, String(i)), { recursive: true });
  archiveAll('good');
  const undo = ['restore', top, '--at', new Date().toISOString(), '--overwrite', '--released'];
  archiveAll('evil');
  // A new mount has no cached totals, so the sweep sees at once that no file is left.
  rig.umount();
  rig.mount();
  t.match(JSON.stringify(rig.mustArchive('sweep')), /no file refers to it/);

  withoutTransfers(t, rig, () => {
    t.match(rig.mustArchive(...undo), { files: FILES, released: FILES });
    rig.mustArchive('run', '--once');
    t.match(rig.mustArchive(...undo), { files: 0, unchanged: FILES, corrected: 0 });
  });
  rig.mustArchive('stage', top);
  t.strictSame(paths.filter((path) => fs.readFileSync(path, 'utf8') !== `good ${path}`), []);
  t.match(rig.archive(...undo, '--to', rig.dir), { status: 1, out: /outside the mount/ });
});

t.test('a dump is rolled forward', options, async (t) => {
  const rig = await newRig(t);
  const dump = join(rig.dir, 'dump');
  sh('mkdir d gone tree; echo f >d/f; echo g >gone/g; echo old >edited; ln -s d link', rig.mnt);
  rig.mustArchive('run', '--once');
  rig.must('dump-metadata', '--online', rig.meta, dump);
  sh('mv d e; chmod 600 e/f; rm -r gone; echo new >edited; ln -sfn e link', rig.mnt);
  await makeTree(join(rig.mnt, 'tree'), 3 << 20);
  rig.mustArchive('run', '--once');
  const describe = (): Promise<unknown> => describeTree(rig.mnt, { scoutfs: true, data: true });
  const newest = await describe();
  rig.umount();
  rig.makeImages();
  rig.must('load-metadata', '--offline', dump, rig.meta, rig.data);
  rig.mount();

  withoutTransfers(t, rig, () => {
    t.match(rig.mustArchive('adopt'), { newer: [{ kind: 'renamed', path: 'e', from: 'd' }],
      newer_counts: { renamed: 1, deleted: 2 } });
    rig.mustArchive('adopt', '--roll-forward');
  });
  t.strictSame(await rig.withAgent(describe), newest);
  t.match(rig.archive('restore', rig.mnt, '--overwrite').json,
    { files: 0, other: 0, corrected: 0, problem_count: 0 });
});
