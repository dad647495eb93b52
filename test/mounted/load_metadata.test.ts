/**
 * A volume is used after its dump and then loaded, in each form and more than once: an inode
 * number with a data version never names two contents, and an agent's cursor misses nothing.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { openFilesystem } from '../../host/index.js';
import type { Change } from '../../host/index.js';
import { Rig, sh, skipWithoutFuse } from '../lib/mounted.js';

/** Changes a file of the dump in each way that makes a new data version, and creates one. */
function changeFiles(life: string): string {
  return `echo ${life} > new; echo ${life} > replaced; echo ${life} > empty
    truncate -s 0 shrunk; fallocate -l 8192 grown; sync new`;
}

void t.test('load-metadata', { skip: skipWithoutFuse() }, async (t) => {
  const rig = new Rig('load');
  t.teardown(() => { rig.end(); });
  const changes = async (since?: string): Promise<Change[]> => {
    await using mount = await openFilesystem(rig.mnt);
    const found: Change[] = [];
    for await (const c of mount.changes(since === undefined ? {} : { since })) found.push(c);
    return found;
  };
  const nameOf = (c: Change): string => `${c.ino}.${c.dataVersion}`;
  const pathsOf = (found: readonly Change[]): string[] => found.map((c) => c.paths.join()).sort();

  await rig.mkfs();
  rig.mount();
  sh('echo old | tee kept replaced shrunk; touch empty grown; sync kept', rig.mnt);
  const dumped = await changes();
  rig.umount();
  const dump = join(rig.dir, 'dump');
  rig.must('dump-metadata', rig.meta, dump);

  const archived = new Set(dumped.map(nameOf));
  let cursor = dumped.at(-1)?.cursor ?? '';
  for (const form of [null, [], ['--rebuild'], ['--offline'], ['--offline']]) {
    const life = form === null ? 'original' : `load${form.join()}`;
    if (form !== null) rig.must('load-metadata', '-f', ...form, dump, rig.meta, rig.data);
    rig.mount();
    t.strictSame((await changes()).map(nameOf), dumped.map(nameOf), `${life}: versions are kept`);
    sh(changeFiles(life), rig.mnt);
    const since = await changes(cursor);
    t.strictSame(pathsOf(since), ['empty', 'new', 'replaced', 'shrunk'],
      `${life}: the cursor of the previous life lists every change`);
    const changed = (await changes()).filter((c) => c.paths.join() !== 'kept').map(nameOf);
    t.strictSame(changed.filter((name) => archived.has(name)), [], `${life}: no name is reused`);
    for (const name of changed) archived.add(name);
    cursor = since.at(-1)?.cursor ?? '';
    t.equal(fs.readFileSync(join(rig.mnt, 'new'), 'utf8'), `${life}\n`);
    if (form?.length === 0) {
      // Large inode numbers work for directories, search entries and deletion too.
      sh('mkdir -p d/e; echo x > d/e/f; setfattr -n scoutfs.srch.x d/e/f; sync d', rig.mnt);
      const { ino } = fs.statSync(join(rig.mnt, 'd/e/f'), { bigint: true });
      t.equal(rig.must('search-xattrs', '-p', rig.mnt, 'scoutfs.srch.x').trim(), String(ino));
      t.equal(rig.must('ino-path', '-p', rig.mnt, String(ino)).trim(), 'd/e/f');
      sh('rm -r d', rig.mnt);
    }
    rig.umount();
    t.strictSame(rig.check(), [], `${life}: check is clean`);
  }

  rig.mount();
  const future = cursor.replace(/:\d+:(\d+)$/, `:${2 ** 52}:$1`);
  t.match(rig.scoutfs('watch', '-p', rig.mnt, '--since', future), {
    status: 1, out: '',
    err: /^scoutfs: watch: the cursor .* is from the future: .*start again without a cursor\n$/,
  });
  rig.umount();
});
