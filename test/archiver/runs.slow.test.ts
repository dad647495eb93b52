/**
 * The external sort of binary records returns what a stable sort in memory does, also after it has
 * merged runs, and with records that exceed its read buffers.
 */
import t from 'tap';
import { Runs } from '../../host/tools/rewrite/runs.js';
import type { SyncScratchFile } from '../../host/env/scratch.js';
import { seeded } from '../lib/core.js';

const RUNS_MAX = 4;

void t.test('records come back sorted, and equal ones as they were added', async (t) => {
  let openFiles = 0;
  const runs = new Runs((): SyncScratchFile => {
    let contents = Buffer.alloc(0);
    openFiles++;
    return {
      append(bytes) { contents = Buffer.concat([contents, bytes]); },
      read(offset, into) { contents.copy(into, 0, offset, offset + into.length); },
      close() { openFiles--; },
    };
  }, RUNS_MAX);

  const random = seeded(1);
  const added: [number, number, number, string][] = [];
  for (let nr = 0; nr < 1000; nr++) {
    const keys = [2 ** 52 + random(5), random(3), random(3)] as const;
    const payload = Buffer.from(String(nr).padEnd(nr === 500 ? 1_100_000 : random(20)));
    runs.add(...keys, payload, 0, payload.length);
    added.push([...keys, payload.toString()]);
    if (nr % 70 === 0) runs.flush();
  }

  const found: typeof added = [];
  for (const merge = runs.merge(); merge.current !== undefined; merge.advance()) {
    const { first, second, third, bytes, at, end } = merge.current;
    found.push([first, second, third, bytes.toString('latin1', at, end)]);
  }
  added.sort((a, b) => a[0] - b[0] || a[1] - b[1] || a[2] - b[2]);
  t.equal(found.join('\n') === added.join('\n'), true);

  t.equal(runs.merge().seek(2 ** 52 + 3)?.first, 2 ** 52 + 3);
  t.equal(runs.merge().seek(7), undefined);

  runs.close();
  t.equal(openFiles, 0);
});
