/** A directory target on real rclone mounts. Their remote is a local directory. */
import assert from 'node:assert/strict';
import { spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import * as fs from 'node:fs';
import { basename, join } from 'node:path';
import type { Test } from 'tap';
import t from 'tap';
import { NetworkReadError, UnlistedError, collect } from '../../host/archiver/targets/target.js';
import { mountOn } from '../../host/env/os/mount_table.js';
import { cachedUploadOf } from '../../host/env/os/rclone_cache.js';
import { realClock } from '../../host/env/clock.js';
import { noise, outcome, targetOf } from '../archiver/conformance.js';
import { skipWithout, skipWithoutFuse } from '../lib/mounted.js';
import { tempDir } from '../lib/shared.js';
import { until } from '../lib/until.js';

const BYTES = noise(100_000);
const WRITES = ['--vfs-cache-mode', 'writes'];
const WAIT_MS = 60_000;
const skip = skipWithoutFuse() || skipWithout('rclone') ||
  (process.getuid?.() !== 0 && 'needs root');

/** Has the data of cached files, or their records. */
type CacheDir = 'vfs' | 'vfsMeta';

/** @param wrapper the command that starts rclone */
async function mountRclone(t: Test, options: readonly string[], wrapper: readonly string[] = []) {
  const { dir, remove } = tempDir('rclone');
  // The path of the cache has the name of its own subdirectory in it.
  const [remote, mount, cache] = [join(dir, 'remote'), join(dir, 'mount'), join(dir, 'vfs', 'c')];
  for (const each of [remote, mount]) fs.mkdirSync(each);

  const [program = '', ...args] = [...wrapper, 'rclone', '--config', '/dev/null', 'mount', remote,
    mount, '--cache-dir', cache, ...options];
  const rclone = spawn(program, args, { stdio: 'ignore' });
  const exited = once(rclone, 'exit');
  const target = targetOf(`{folder: ${mount}}`, { clock: realClock });
  t.teardown(async () => {
    target.close();
    rclone.kill('SIGKILL');
    await exited;
    spawnSync('umount', ['-ilc', mount]);
    remove();
  });

  await until(() => mountOn(mount) !== null, 'rclone has mounted', WAIT_MS);

  /** @param prefix of the file's name */
  const cached = (kind: CacheDir, prefix: string): string[] =>
    fs.readdirSync(join(cache, kind), { recursive: true })
      .map((name) => join(cache, kind, String(name)))
      .filter((path) => path.endsWith('.partial') && basename(path).startsWith(prefix));
  const records = (prefix = ''): string[] => cached('vfsMeta', prefix);
  const removeCached = (kind: CacheDir, prefix: string): void => {
    for (const path of cached(kind, prefix)) fs.rmSync(path);
  };
  return { remote, mount, rclone, target, records, removeCached };
}

t.test('an object is on the remote when its put returns', { skip }, async (t) => {
  for (const mode of ['off', 'writes', 'full']) {
    const { remote, target } =
      await mountRclone(t, ['--vfs-cache-mode', mode, '--vfs-write-back', '500ms']);
    await target.put('c/x', [BYTES]);
    t.ok(BYTES.equals(fs.readFileSync(join(remote, 'c/x'))), mode);

    t.equal(await outcome(target.checkUploaded?.('c/x') as Promise<void>), 'ok');
    t.equal(await target.hidesUploads?.(), false);
    t.equal(await target.isCached?.('c/x'), mode === 'off' ? null : true);
    t.strictSame(fs.readdirSync(remote), ['c'], 'the probe leaves nothing behind');
  }
});

t.test('an object that is only in the cache does not count', { skip }, async (t) => {
  const { remote, mount, rclone, target, records } =
    await mountRclone(t, [...WRITES, '--vfs-write-back', '1h']);

  // As an earlier release has written it.
  fs.writeFileSync(join(mount, 'old'), BYTES);
  t.match(await outcome(target.checkUploaded?.('old') as Promise<void>), /still in rclone's write/);

  let isWritten = false;
  const put = outcome(target.put('x', (function* () {
    yield BYTES;
    isWritten = true;
  })()));
  await until(() => isWritten && records('.x.').length > 0, 'the object is cached', WAIT_MS);
  t.equal(await Promise.race([put, realClock.sleep(1000).then(() => 'waits')]), 'waits');

  rclone.kill('SIGKILL');
  t.match(await put, /^down: /);
  t.strictSame(fs.readdirSync(remote), []);
});

t.test('an evicted record is told from a lost cache', { skip }, async (t) => {
  const { mount, records, removeCached } = await mountRclone(t, [...WRITES, '--vfs-write-back',
    '200ms', '--vfs-cache-max-age', '1ms', '--vfs-cache-poll-interval', '100ms']);
  const write = async (name: string) => {
    const file = await fs.promises.open(join(mount, name), 'wx');
    await file.write(BYTES);

    const upload = await cachedUploadOf(file.fd, name, mount);
    assert.ok(upload !== null);
    t.teardown(() => upload.close());
    return { file, state: async () => (await upload.poll()).state };
  };

  const uploaded = await write('a.partial');
  const withoutData = await write('b.partial');
  removeCached('vfs', 'b.partial');
  await uploaded.file.close();
  await withoutData.file.close();

  await until(() => records().length === 0, 'both records are evicted', WAIT_MS);
  t.equal(await uploaded.state(), 'uploaded');
  t.equal(await withoutData.state(), 'lost');

  // The file stays open. FUSE_RELEASE, which close(2) does not wait for, recreates the record.
  const withoutRecord = await write('c.partial');
  t.equal(await withoutRecord.state(), 'pending');
  removeCached('vfsMeta', 'c.partial');
  t.equal(await withoutRecord.state(), 'lost');
  await withoutRecord.file.close();
});

t.test('a put fails if its cached data is deleted while it writes', { skip }, async (t) => {
  const { remote, target, removeCached } =
    await mountRclone(t, [...WRITES, '--vfs-write-back', '200ms']);

  const put = target.put('x', (function* () {
    removeCached('vfs', '.x.');
    yield BYTES;
  })());
  t.match(await outcome(put), /^down: .*lost its write cache/);

  await target.put('empty', []);
  t.strictSame(fs.readdirSync(remote), ['empty']);
});

t.test("the records of another user's process are not believed", { skip }, async (t) => {
  // It mounts as root, but its real uid is another.
  const { target } = await mountRclone(t, [...WRITES, '--vfs-write-back', '1h'],
    ['setpriv', '--euid', '1234', '--inh-caps', '+dac_override', '--ambient-caps', '+dac_override']);
  await target.put('x', [BYTES]);
  t.ok(BYTES.equals(await collect(target.get('x'))));
  t.match(await outcome(target.checkUploaded?.('x') as Promise<void>), /--vfs-cache-mode off/);
  t.equal(await target.hidesUploads?.(), true);
});

t.test('a stale listing and a failed read are no proof of a loss', { skip }, async (t) => {
  const { remote, target } = await mountRclone(t, ['--low-level-retries', '1']);
  fs.writeFileSync(join(remote, 'listed'), BYTES);
  fs.mkdirSync(join(remote, 'c'));
  await target.stat('listed');

  fs.writeFileSync(join(remote, 'new'), BYTES);
  t.type(await target.stat('new').catch((e: unknown) => e), UnlistedError);

  // The remote fails to open it.
  fs.rmSync(join(remote, 'listed'));
  fs.symlinkSync('listed', join(remote, 'listed'));
  t.type(await collect(target.get('listed')).catch((e: unknown) => e), NetworkReadError);

  // The remote fails to list a directory, and so the lookup fails.
  fs.rmdirSync(join(remote, 'c'));
  fs.writeFileSync(join(remote, 'c'), '');
  t.type(await collect(target.get('c/x')).catch((e: unknown) => e), NetworkReadError);
});
