/**
 * The commands `scoutfs dump-metadata` and `load-metadata`: pipes, and every kind of wrong file or
 * device.
 */
import { execFileSync } from 'node:child_process';
import { mkdirSync, readFileSync, readdirSync, symlinkSync, writeFileSync } from
  'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { COMMANDS } from '../../host/cli/commands.js';
import { main } from '../../host/cli/frame.js';
import { BLOCK_LG_SIZE } from '../../host/core/format.js';
import { readOfflineSuper } from '../../host/disk/super.js';
import { openDevice } from '../../host/env/device.js';
import { realEnv } from '../../host/env/env.js';
import { withoutCounters } from '../lib/dumps.js';
import { imageFile } from '../lib/image.js';
import { programPath, tempDir } from '../lib/shared.js';

const SIZE = 72 << 20;

/** Runs the command in this process. */
async function run(...args: string[]): Promise<{ status: number; stdout: string; stderr: string }> {
  const text = { stdout: '', stderr: '' };
  const status = await main(args, COMMANDS, realEnv, {
    out: (piece) => { text.stdout += Buffer.from(piece).toString(); },
    err: (piece) => { text.stderr += piece; },
  });
  return { status, ...text };
}

t.test('dumps and loads', async (t) => {
  const { dir, remove } = tempDir('scoutfs-dump');
  t.teardown(remove);
  for (const name of ['m', 'd', 'm2', 'd2']) imageFile(dir, name, SIZE);
  const old = process.cwd();
  process.chdir(dir);
  t.teardown(() => { process.chdir(old); });
  const refused = async (text: RegExp, status: number, ...args: string[]): Promise<void> => {
    const r = await run(...args);
    t.match(r, { status, stdout: '', stderr: text }, args.join(' '));
    t.match(r.stderr, /^[^\n]+\n$/, 'one line');
  };
  t.equal((await run('mkfs', '-A', '-Q', '0,127.0.0.1,5000', 'm', 'd')).status, 0);
  mkdirSync(join(dir, 'folder'));
  writeFileSync(join(dir, 'text'), 'somebody\'s');

  await refused(/ d: is a device of a volume/, 2, 'dump-metadata', '-f', 'm', 'd');
  await refused(/ text: exists and is not a dump; .* or use -f/, 2, 'dump-metadata', 'm', 'text');
  await refused(/ m: is the device being dumped/, 2, 'dump-metadata', 'm', 'm');
  await refused(/ folder: is a directory/, 2, 'dump-metadata', 'm', 'folder');
  await refused(/ d: is a data device/, 2, 'dump-metadata', 'd', 'out');
  await refused(/ m2: no scoutfs super block/, 2, 'dump-metadata', 'm2', 'out');
  await refused(/ no\/out: .* No such file/, 2, 'dump-metadata', 'm', 'no/out');
  await refused(/ \/dev\/full: .* no space left/, 2, 'dump-metadata', 'm', '/dev/full');
  await refused(/cannot be used with FILE -/, 2, 'dump-metadata', '--json', 'm', '-');
  t.strictSame(readdirSync(dir).sort(), ['d', 'd2', 'folder', 'm', 'm2', 'text'],
    'nothing is left over');

  t.match(await run('dump-metadata', 'm', 'out'),
    { status: 0, stdout: /^Dumped 5 .* of m to out, .* KiB\.\n$/, stderr: '' });
  const first = readFileSync(join(dir, 'out'));
  symlinkSync('out', join(dir, 'link'));
  t.match(await run('dump-metadata', '-q', 'm', 'link'), { status: 0, stdout: '', stderr: '' });
  t.ok(readFileSync(join(dir, 'out')).equals(first), 'an older dump is replaced, through a link');

  await refused(/ text: not a scoutfs metadata dump/, 1, 'load-metadata', 'text', 'm2', 'd2');
  await refused(/ m: appears to contain .*, use -f/, 1, 'load-metadata', 'out', 'm', 'd2');
  await refused(/are the same/, 1, 'load-metadata', 'out', 'm2', 'm2');
  await refused(/specify them with -Q/, 1, 'load-metadata', '--copy', 'out', 'm2', 'd2');
  writeFileSync(join(dir, 'cut'), first.subarray(0, first.length - 1));
  await refused(/ cut: truncated at byte \d+, before its end/, 1, 'load-metadata', 'cut', 'm2', 'd2');

  await refused(/ text: creating a file of .* File exists/, 1, 'load-metadata', '--create', 'out',
    'new', 'text');
  t.notOk(readdirSync(dir).includes('new'), 'created files are removed');
  t.equal((await run('load-metadata', '--create', 'out', 'new', 'new2')).status, 0);
  t.equal(withoutCounters((await run('print', 'new')).stdout),
    withoutCounters((await run('print', 'm')).stdout));

  const program = `"${process.execPath}" "${programPath('scoutfs')}"`;
  const out = execFileSync('bash', ['-c', `${program} dump-metadata m - | tee piped | ` +
    `${program} load-metadata --json - m2 d2`], { cwd: dir, encoding: 'utf8',
    env: { ...process.env, TMPDIR: dir } });
  t.match(JSON.parse(out), { metaDevice: 'm2', isAnew: false, lacksData: false });
  t.ok(readFileSync(join(dir, 'piped')).equals(first), 'the same comes out of a pipe');
  t.notOk(readdirSync(dir).some((name) => name.startsWith('scoutfs-dump-')));
  t.equal((await run('check', '-q', 'm2', 'd2')).status, 0);

  const loadUnchecked = async (status: number, name = 'out'): Promise<string> => {
    t.equal((await run('dump-metadata', '--no-check', 'm', 'out')).status, status);
    return (await run('load-metadata', '--create', name, `meta${status}`, `data${status}`)).stderr;
  };
  const warnings = await loadUnchecked(0);
  t.match(warnings, /--no-check; run scoutfs check/);
  t.notMatch(warnings, /corrupt/);
  const meta = await openDevice('m', { readOnly: false, direct: false });
  const { sb } = await readOfflineSuper(meta);
  await meta.write(sb.fsRoot.ref.blkno * BLOCK_LG_SIZE + 4096, Buffer.alloc(4096, 1));
  await meta.close();
  const good = readFileSync('out');
  t.match(await loadUnchecked(1, 'out.corrupt'), /was corrupt when it was dumped \(1 errors/);

  for (const words of [['-q', 'm', 'out'], ['-f', 'm', 'out'], ['m', 'link']]) {
    t.match(await run('dump-metadata', ...words), { status: 1, stderr: /\/out\.corrupt\n/ });
  }
  t.match(JSON.parse((await run('dump-metadata', '--json', 'm', 'out')).stdout),
    { file: /\/out\.corrupt$/ });
  writeFileSync('out.corrupt', 'notes');
  await refused(/out\.corrupt: exists and is not a dump/, 2, 'dump-metadata', 'm', 'out');
  t.equal(readFileSync('out.corrupt', 'utf8'), 'notes');
  t.ok(readFileSync('out').equals(good), 'no dump of the corrupt volume replaces the good one');

  writeFileSync('empty', '');
  for (const name of ['empty', 'unused']) {
    t.match(await run('dump-metadata', 'm', name), { status: 1, stdout: ` to ${name}, ` });
  }
});
