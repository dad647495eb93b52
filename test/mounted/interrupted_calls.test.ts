/**
 * A signal can make a raw system call of the daemon fail with EINTR. The window is short, so
 * strace injects the error.
 */
import { execFileSync, spawn, spawnSync } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { Rig, sh, skipWithoutFuse } from '../lib/mounted.js';
import { until } from '../lib/until.js';

const skip = skipWithoutFuse() || (spawnSync('strace', ['-V']).status !== 0 && 'no strace') ||
  (spawnSync('losetup', ['-f']).status !== 0 && 'no loop devices');

t.test('reads of a block device survive EINTR', { skip }, async (t) => {
  const rig = new Rig('eintr');
  await rig.mkfs();
  const loop = spawnSync('losetup', ['-f', '--show', rig.data], { encoding: 'utf8' }).stdout.trim();
  t.teardown(() => {
    rig.end();
    if (loop !== '') execFileSync('losetup', ['-d', loop]);
  });
  if (loop === '') {
    t.pass('on a block device', { skip: 'no loop devices' });
    return;
  }
  rig.must(...rig.mountArgs().map((arg) => arg === rig.data ? loop : arg));
  const data = randomBytes(64 * 4096);
  fs.writeFileSync(join(rig.mnt, 'file'), data, { flush: true });

  const trace = join(rig.dir, 'trace');
  const strace = spawn('strace', ['-o', trace, '-p', `${rig.daemonPid}`,
    '-e', 'trace=io_getevents,io_submit', '-e', 'inject=io_getevents,io_submit:error=EINTR:when=1+3'],
  { stdio: 'ignore' });
  const exited = once(strace, 'exit');
  await until(() =>
    /^TracerPid:\s*[1-9]/m.test(fs.readFileSync(`/proc/${rig.daemonPid}/status`, 'utf8')),
    'strace attaches');
  const copy = sh('dd if=file bs=4k iflag=direct status=none | base64', rig.mnt);
  strace.kill();
  await exited;
  t.ok(Buffer.from(copy, 'base64').equals(data), 'the data is correct');
  for (const call of ['io_getevents', 'io_submit']) {
    t.match(fs.readFileSync(trace, 'utf8'), new RegExp(`${call}.*INJECTED`), `${call} got EINTR`);
  }
});
