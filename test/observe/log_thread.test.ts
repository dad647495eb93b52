/** A service outlives a log that fails or stalls, and exits with its own status. */
import { spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import * as fs from 'node:fs';
import t from 'tap';
import { runChild } from '../../host/admin/fencing/child.js';
import { realClock } from '../../host/env/clock.js';
import { openLog } from '../../host/env/open_log.js';
import { tempDir } from '../lib/shared.js';
import { until } from '../lib/until.js';

const MODULE = new URL('../../host/env/os/log_thread.js', import.meta.url).href;
const LINES = 3000;
/** Logs more than the queue holds, then a line for each input until EOF. */
const SERVICE = ['--input-type=module', '-e', `import { writeLog } from '${MODULE}';
  for (let i = 0; i < ${LINES}; i++) writeLog(2, 'x'.repeat(999) + '\\n');
  console.log('alive');
  for await (const _ of process.stdin) writeLog(2, 'more\\n');
  process.exitCode = 7;`];
const env = process.env;

void t.test('failing logs', async (t) => {
  const { dir, remove } = tempDir('scoutfs-log');
  t.teardown(remove);
  for (const [name, redirection] of Object.entries({
    healthy: '2>log', ENOSPC: '2>/dev/full', EPIPE: '3<>fifo 2>fifo 3<&-', stalled: '2<>fifo',
  })) {
    const { status, stdout } = spawnSync('sh', ['-c', `rm -f fifo; mkfifo fifo
      exec "$0" "$@" ${redirection}`, process.execPath, ...SERVICE],
    { cwd: dir, env, encoding: 'utf8', timeout: 60_000, input: 'x' });
    t.strictSame([status, stdout], [7, 'alive\n'], name);
  }
  t.match(fs.readFileSync(`${dir}/log`, 'utf8').slice(0, 1000), /^x+\n$/);
  t.doesNotThrow(() => { openLog({ path: '/dev/full' }).info('lost'); });
});

void t.test('logging resumes, and accounts for every message', async (t) => {
  const child = spawn(process.execPath, SERVICE, { env });
  await once(child.stdout, 'data');
  let log = '';
  child.stderr.on('data', (text: Buffer) => { log += text.toString(); });
  await until(() => log.length > 1 << 20, 'the queue is written');
  child.stdin.end('x');
  await once(child, 'close');
  const lost = [...log.matchAll(/messages lost: (\d+)/g)].reduce((n, m) => n + Number(m[1]), 0);
  t.ok(lost > 0 && log.endsWith('more\n'));
  t.equal((log.match(/^x{999}$/gm)?.length ?? 0) + lost, LINES);
});

void t.test('a fence program writes to pipes, not to the log itself', async (t) => {
  const seen = { out: '', err: '' };
  const { status } = await runChild('/bin/sh', ['-ec', 'echo a; echo b >/dev/stderr'],
    { clock: realClock, env: {}, timeoutMs: 60_000 },
    { out: (text) => { seen.out += text; }, err: (text) => { seen.err += text; } });
  await until(() => seen.out !== '' && seen.err !== '', 'both streams arrive');
  t.strictSame([status, seen], [0, { out: 'a\n', err: 'b\n' }]);
});
