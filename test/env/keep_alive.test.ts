/** A process survives a wait for an unreferenced timer, and still exits afterwards. */
import { spawnSync } from 'node:child_process';
import t from 'tap';

const MODULE = new URL('../../host/env/keep_alive.js', import.meta.url).href;
const { status } = spawnSync(process.execPath, ['--input-type=module', '-e', `
  import { keepingAlive } from '${MODULE}';
  await keepingAlive(() => new Promise((resolve) => setTimeout(resolve, 100).unref()));`], { timeout: 20_000 });
t.equal(status, 0);
