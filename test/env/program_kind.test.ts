/** Identifying the program behind an OPEN request. */
import t from 'tap';
import { programKindOf } from '../../host/env/os/program_kind.js';

t.test('a caller outside the PID namespace, which FUSE reports as 0, is unknown', async (t) => {
  const uid = process.getuid?.() ?? 0;
  t.equal(programKindOf(0, uid), 'unknown');
  t.equal(programKindOf(process.pid, uid), 'other');
});
