/**
 * Commands that a daemon runs: their input and their results.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { Worker } from 'node:worker_threads';
import t from 'tap';
import { runCommand } from '../../host/env/os/run_command.js';
import { tempDir } from '../lib/shared.js';

t.test('exit status and stderr are returned', async (tt) => {
  tt.strictSame(await runCommand(['true']), { status: 0, stderr: '' });
  tt.strictSame(await runCommand(['sh', '-c', 'echo "$0 $1" >&2; exit 32', 'a  b', '']),
    { status: 32, stderr: 'a  b' });
  tt.strictSame(await runCommand(['sh', '-c', 'kill -9 $$']), { status: -1, stderr: '' });
});

t.test('an aborted command is killed, and not waited for', async (tt) => {
  const hurry = new AbortController();
  const ended = runCommand(['sh', '-c', 'echo $$ >&2; exec sleep 600'], undefined, hurry.signal);
  setTimeout(() => { hurry.abort(); }, 200);
  tt.strictSame(await ended, { status: -1, stderr: '' });
});

t.test('the event loop runs between the EOF of stderr and the exit', async (tt) => {
  const hurry = new AbortController();
  const ended = runCommand(['sh', '-c', 'exec sleep 10 2>&-'], undefined, hurry.signal);
  setTimeout(() => { hurry.abort(); }, 200);
  tt.strictSame(await ended, { status: -1, stderr: '' });
});

t.test('output larger than the pipe buffer is read while the command runs', async (tt) => {
  const script = 'head -c 300000 /dev/zero | tr "\\0" x >&2';
  const { status, stderr } = await runCommand(['sh', '-c', script]);
  tt.strictSame([status, stderr.length], [0, 300_000]);
});

t.test('a command inherits the environment and only the given descriptor', async (tt) => {
  const { dir, remove } = tempDir('scoutfs-command');
  tt.teardown(remove);
  const other = fs.openSync('/dev/zero', 'r');
  const fd = fs.openSync(join(dir, 'given'), 'w');
  const script = 'echo "$MARK" >&3; ls -l /proc/self/fd | grep -c zero >&2';
  process.env['MARK'] = 'täxt=1';
  const { stderr } = await runCommand(['bash', '-c', script], fd);
  fs.closeSync(fd);
  fs.closeSync(other);
  tt.equal(fs.readFileSync(join(dir, 'given'), 'utf8'), 'täxt=1\n');
  tt.equal(stderr, '0');
});

t.test('a missing command', async (tt) => {
  await tt.rejects(runCommand(['scoutfs-no-such-command']),
    { errno: 'ENOENT', message: 'cannot run scoutfs-no-such-command' });
});

t.test('concurrent commands', async (tt) => {
  const numbers = Array.from({ length: 40 }, (_, nr) => nr);
  const ended = await Promise.all(numbers.map((nr) => runCommand(['sh', '-c', `exit ${nr}`])));
  tt.strictSame(ended.map((e) => e.status), numbers);
});

t.test('in a worker thread, where the local fence agent runs it, Node does not warn', async (tt) => {
  const url = new URL('../../host/env/os/run_command.js', import.meta.url);
  const worker = new Worker(`import('${url.href}').then((m) => m.runCommand(['true']))`,
    { eval: true, stderr: true });
  tt.equal(await text(worker.stderr), '');
});
