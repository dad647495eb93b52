/** A directory target whose system calls a child process makes, as on a FUSE mount. */
import { execFileSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import type { Test } from 'tap';
import t from 'tap';
import { collect } from '../../host/archiver/targets/target.js';
import { realTargetIo } from '../../host/env/archive_io.js';
import { DirectoryChild } from '../../host/env/os/directory_child.js';
import { tempDir } from '../lib/shared.js';
import { MIB, conformance, noise, outcome, targetOf } from './conformance.js';

function start(t: Test) {
  const { dir, remove } = tempDir('child');
  t.teardown(remove);

  const io = { ...realTargetIo, directoryAt: () => new DirectoryChild(dir) };
  const open = () => targetOf(`{folder: ${dir}}`, { io });
  const kill = (signal: string) =>
    process.kill(Number(execFileSync('pgrep', ['-nP', String(process.pid), '-f', dir])), signal);
  return { dir, open, kill };
}

t.test('conformance', (t) => conformance(t, start(t).open()));

t.test('the death of the child condemns no copy', async (t) => {
  const { open, kill } = start(t);
  const target = open();
  const bytes = noise(64 * MIB);
  await target.put('x', [bytes]);

  async function* interrupted() {
    let isFirst = true;
    for await (const chunk of target.get('x')) {
      if (isFirst) kill('SIGKILL');
      isFirst = false;
      yield chunk;
    }
  }
  t.match(await outcome(collect(interrupted())), /^down: .*the I\/O process/);
  t.ok(bytes.equals(await collect(open().get('x'))));
});

t.test('an upload fails if the child dies, but outlasts the signals of a shutdown', async (t) => {
  const { dir, open, kill } = start(t);
  function* halves(signal: string) {
    yield Buffer.from('a');
    kill(signal);
    yield Buffer.from('b');
  }

  t.match(await outcome(open().put('x', halves('SIGKILL'))), /^down: .*the I\/O process/);
  t.notOk(fs.existsSync(join(dir, 'x')));

  await open().put('x', halves('SIGTERM'));
  t.equal(fs.readFileSync(join(dir, 'x'), 'utf8'), 'ab');
});
