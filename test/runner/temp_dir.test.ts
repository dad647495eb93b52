/** A test's temporary directory is removed even if an orphaned process still creates a file. */
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { tempDir } from '../lib/shared.js';

/** Enough that the removal is still running when the process reacts. */
const FILES = 2000;

t.test('a file appears during the removal', async (t) => {
  const { dir, remove } = tempDir('scoutfs-temp-dir');
  for (let i = 0; i < FILES; i++) fs.writeFileSync(join(dir, String(i)), '');
  const child = spawn('sh', ['-c', 'echo; while [ -e 0 ]; do :; done; : >late'], { cwd: dir });
  await once(child.stdout, 'data');

  remove();
  await once(child, 'close');
  t.notOk(fs.existsSync(dir));
});
