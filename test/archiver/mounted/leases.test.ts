/**
 * Write leases, as Samba takes them, delay only their own files, and never fail a reader.
 */
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import * as fs from 'node:fs';
import t from 'tap';
import type { Test } from 'tap';
import { SafetyRig, TIMEOUT_MS, numbers } from '../safety_rig.js';
import { skipWithout, skipWithoutFuse } from '../../lib/mounted.js';

const OPTIONS = { skip: skipWithoutFuse() || skipWithout('python3'), timeout: TIMEOUT_MS };
t.setTimeout(TIMEOUT_MS);

/** Leases files, gives them up 2 s after the first request unless `deaf`, and can read one. */
const HOLDER = `
import fcntl, os, resource, signal, sys, threading, time
resource.setrlimit(resource.RLIMIT_NOFILE, (4096, 4096))
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGIO])
fds = [os.open(path, os.O_RDONLY) for path in sys.argv[2:]]
for fd in fds:
    while True:
        try: fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_WRLCK); break
        except BlockingIOError: time.sleep(0.05)
def give_up():
    signal.sigwait([signal.SIGIO])
    time.sleep(2)
    for fd in fds: fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_UNLCK)
if sys.argv[1] != 'deaf': threading.Thread(target=give_up, daemon=True).start()
print(os.read(fds[0], 5) if sys.argv[1] == 'read' else 'leased', flush=True)
time.sleep(600)`;

async function lease(t: Test, how: 'deaf' | 'polite' | 'read', paths: string[]) {
  const holder = spawn('python3', ['-c', HOLDER, how, ...paths], { stdio: 'pipe' });
  const exited = once(holder, 'exit');
  t.teardown(() => { holder.kill('SIGKILL'); });
  const [output] = await Promise.race([once(holder.stdout, 'data'), once(holder.stderr, 'data')]) as
    [Buffer];
  return { output: output.toString().trim(), end: () => (holder.kill('SIGKILL'), exited) };
}

t.test('write leases delay only their own files', OPTIONS, async (t) => {
  const rig = await SafetyRig.start(t, ['near']);
  fs.writeFileSync(rig.file('file'), numbers(1000));
  const polite = await lease(t, 'polite', [rig.file('file')]);
  t.equal(rig.archive('run', '--once').status, 0);
  t.match(rig.archive('ls', rig.file('file')).json, { archive: 'copied' }, 'a run waits');
  await polite.end();

  const many = Array.from({ length: 1010 }, (_, i) => rig.file(`empty${i}`));
  for (const path of many) fs.writeFileSync(path, '');
  const deaf = await lease(t, 'deaf', many);
  rig.mustArchive('release', rig.file('file'));
  t.ok(rig.isOffline('file'), 'many leases do not stop the catalogue');
  t.strictSame(rig.problems(), []);
  await deaf.end();

  await rig.withAgent(async () => {
    const reader = await lease(t, 'read', [rig.file('file')]);
    t.equal(reader.output, String.raw`b'1\n2\n3'`, 'the holder of a lease gets its data');
    await reader.end();
  });
});
