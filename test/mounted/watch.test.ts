/**
 * The change feed on a real mount: each change is reported once with its kind, and a cursor resumes
 * at exactly that position, also in another process.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import type { Change } from '../../host/index.js';
import { openFilesystem } from '../../host/index.js';
import { Rig, skipWithoutFuse } from '../lib/mounted.js';
import * as c from '../lib/syscalls.js';

interface Line {
  cursor: string;
  paths: string[];
  paths_base64?: string[];
  type: string;
  last_change: string;
}

void t.test('watch', { skip: skipWithoutFuse() }, async (tt) => {
  const rig = new Rig('watch');
  tt.teardown(() => { rig.end(); });
  await rig.mkfs();
  rig.mount();
  const p = (name: string): string => join(rig.mnt, name);
  const mount = await openFilesystem(rig.mnt);
  tt.teardown(() => mount.close());
  /** Commits what was done; only that is listed. */
  const commit = (): void => {
    const fd = fs.openSync(p('commit'), 'w');
    fs.fsyncSync(fd);
    fs.closeSync(fd);
  };
  const changes = async (since?: string, index: 'data' | 'meta' = 'data'): Promise<Change[]> => {
    const found: Change[] = [];
    const from = since === undefined ? {} : { since };
    for await (const one of mount.changes({ ...from, index })) found.push(one);
    return found.filter(({ paths }) => !paths.some((path) => String(path) === 'commit'));
  };
  const names = (found: readonly Change[]): string[] => found.map((one) => one.paths.join(' '));

  fs.mkdirSync(p('dir'));
  fs.writeFileSync(p('dir/a'), 'text');
  fs.linkSync(p('dir/a'), p('again'));
  fs.writeFileSync(p('empty'), '');
  c.ok(c.open(Buffer.concat([Buffer.from(`${rig.mnt}/`), Buffer.from([0xff])]),
    c.O.WRONLY | c.O.CREAT));
  fs.symlinkSync('nowhere', p('link'));
  c.ok(c.mknod(p('fifo'), c.S.IFIFO | 0o600));
  commit();
  const first = await changes();
  tt.strictSame(names(first).sort(), ['again dir/a', 'empty', '\ufffd'].sort(), 'regular files');
  const a = first.find((one) => one.paths.length === 2);
  tt.match(a, { type: 'file', size: 4n, last: 'data', onlineBlocks: 1n, offlineBlocks: 0n });
  tt.match(first.find((one) => names([one])[0] === 'empty'), { last: 'created', size: 0n });
  const all = await changes(undefined, 'meta');
  tt.strictSame(all.map((one) => `${names([one]).join()} ${one.type}`).sort(),
    ['. directory', 'again dir/a file', 'dir directory', 'empty file', 'fifo fifo',
      'link symlink', '\ufffd file'].sort(), 'everything, and nothing blocks');

  const cursor = first.at(-1)?.cursor ?? '';
  tt.strictSame(await changes(cursor), [], 'nothing since');
  fs.appendFileSync(p('dir/a'), 'more');
  fs.chmodSync(p('empty'), 0o600);
  fs.unlinkSync(p('link'));
  commit();
  tt.strictSame(names(await changes(cursor)), ['again dir/a']);
  const meta = await changes(all.at(-1)?.cursor, 'meta');
  tt.strictSame(names(meta).sort(), ['.', 'again dir/a', 'empty'].sort());
  tt.equal(meta.find((one) => names([one])[0] === 'empty')?.last, 'meta');

  const lines = rig.must('watch', '-p', rig.mnt, '--since', first[0]?.cursor ?? '')
    .split('\n').filter((l) => l !== '').map((l) => JSON.parse(l) as Line);
  tt.ok(lines.some((l) => l.paths.includes('dir/a') && l.last_change === 'data'), 'the command');
  const foreign = cursor.replace(/:[0-9a-f]{16}:/, ':0000000000000001:');
  tt.match(rig.scoutfs('watch', '-p', rig.mnt, '--since', foreign), {
    status: 1, out: '',
    err: /^scoutfs: watch: the cursor .* belongs to another volume; this one is [0-9a-f]{16}\n$/,
  });
  tt.match(rig.scoutfs('watch', '-p', rig.mnt, '--since', '12'),
    { status: 2, err: /^scoutfs: watch: '12' is not a cursor/ });

  const ended = new AbortController();
  const followed: string[] = [];
  const following = (async () => {
    for await (const one of mount.changes({ since: 'now', follow: true, signal: ended.signal })) {
      followed.push(...names([one]));
      if (followed.includes('late')) ended.abort();
    }
  })();
  fs.writeFileSync(p('late'), 'x');
  commit();
  await following;
  tt.ok(followed.includes('late'), 'what comes later');
});
