/**
 * Scripts that may hang: output is returned however long the script runs, and a script that stays
 * silent times out.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { runBounded } from '../../host/env/os/run_with_timeout.js';
import { readControl } from '../../host/env/os/control_access.js';
import { tempDir } from '../lib/shared.js';

const SILENCE_MS = 2000;

t.test('the timeout applies to inactivity, not to the total time', async (t) => {
  const slow = 'for i in 1 2 3 4 5 6; do echo $i; sleep 0.5; done';
  t.equal((await runBounded(slow, [], SILENCE_MS))?.toString(), '1\n2\n3\n4\n5\n6\n',
    'three seconds with something every half second');
  t.equal(await runBounded('echo begun; exec sleep 600', [], SILENCE_MS), null);
  t.equal(await runBounded('echo no; exit 1', [], SILENCE_MS), null);
});

t.test('control files are returned unchanged', async (t) => {
  const { dir, remove } = tempDir('bounded');
  t.teardown(remove);
  const texts = { 'a': 'one\n\n', 'b': '', 'c': 'no line break', 'd/e': ' two\nlines' };
  fs.mkdirSync(join(dir, 'd'));
  for (const [name, text] of Object.entries(texts)) fs.writeFileSync(join(dir, name), text);
  fs.symlinkSync('/proc/self/mem', join(dir, 'unreadable'));
  t.strictSame(Object.fromEntries(await readControl(dir, ['*', 'd/*', 'none*']) ?? []), texts);
  t.equal(await readControl(join(dir, 'gone'), ['*']), null);
});
