/** The limit of the young generation depends on a V8 flag, which a release of Node can change. */
import { spawnSync } from 'node:child_process';
import t from 'tap';

const MODULE = new URL('../../host/env/heap.js', import.meta.url).href;
const { stdout } = spawnSync(process.execPath, ['--input-type=module', '-e', `
  import { setImmediate } from 'node:timers/promises';
  import { getHeapSpaceStatistics } from 'node:v8';
  import { limitHeap } from '${MODULE}';

  limitHeap();
  const survivors = [];
  let peakBytes = 0;
  for (let round = 0; round < 200; round++) {
    survivors.push(Array.from({ length: 5000 }, (_, i) => ({ i })));
    await setImmediate();
    const young = getHeapSpaceStatistics().find((space) => space.space_name === 'new_space');
    peakBytes = Math.max(peakBytes, young.space_used_size + young.space_available_size);
  }
  console.log(Math.round(peakBytes / 2 ** 20));`], { encoding: 'utf8', timeout: 60_000 });
t.equal(stdout, '8\n', 'a semi-space grows to 8 MiB, and no further');
