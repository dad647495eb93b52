/** Identifying the program behind an OPEN request. */
import * as fs from 'node:fs';
import t from 'tap';
import { programKindOf } from '../../host/env/os/program_kind.js';

t.test('a caller outside the PID namespace, which FUSE reports as 0, is unknown', async (t) => {
  const uid = process.getuid?.() ?? 0;
  t.equal(programKindOf(0, uid), 'unknown');
  t.equal(programKindOf(process.pid, uid), 'other');
});

// Reading a command line waits for the caller's mmap_lock, whose holder may wait for the daemon.
t.test('an agent is recognized without its command line', async (t) => {
  const name = fs.readFileSync('/proc/self/comm', 'utf8').trim();
  fs.writeFileSync('/proc/self/comm', 'scoutfs-archive');
  t.teardown(() => { fs.writeFileSync('/proc/self/comm', name); });

  t.equal(programKindOf(process.pid, process.getuid?.() ?? 0), 'manager');
});
