/** What a mount concludes from the super block that it sees after it has joined. */
import t from 'tap';
import type { SuperBlock } from '../../host/core/format.js';
import { errnoError } from '../../host/observe/errors.js';
import { startOnSameVolume } from '../../host/super/same_volume.js';
import { SimClock } from '../lib/simclock.js';

type ReadResult = number | 'unreadable';

/** Starts with transaction `seq`; the last of `reads` is what is seen from then on. */
async function join(seq: number, reads: ReadResult[], failure?: Error):
Promise<{ error: string; farewells: number; reads: number }> {
  const clock = new SimClock();
  const seen = { error: '', farewells: 0, reads: 0 };
  const started = startOnSameVolume({
    clock, metaPath: 'm', seq: () => seq,
    readSuper: () => {
      const result = reads[Math.min(seen.reads++, reads.length - 1)];
      return result === 'unreadable' ? Promise.reject(errnoError('EIO'))
        : Promise.resolve({ seq: result } as SuperBlock);
    },
    farewell: () => {
      seen.farewells += 1;
      return Promise.resolve();
    },
  }, () => (failure === undefined ? Promise.resolve() : Promise.reject(failure)));
  await clock.until(started.catch((e: unknown) => { seen.error = String(e); }), 60_000);
  return seen;
}

t.test('a volume is treated as a copy only if it keeps lagging the server', async (t) => {
  const damage = new Error('damage');
  t.strictSame(await join(7, [7]), { error: '', farewells: 0, reads: 1 }, 'one read is enough');
  t.strictSame(await join(7, [9]), { error: '', farewells: 0, reads: 1 });
  t.strictSame(await join(7, ['unreadable', 6, 6, 7]), { error: '', farewells: 0, reads: 4 });
  t.match(await join(7, ['unreadable']), { error: '', farewells: 0 });
  t.match(await join(7, [6]), { error: /m: is a copy/, farewells: 1 });
  t.match(await join(7, [6], damage), { error: /m: is a copy/, farewells: 1 });
  t.match(await join(7, [7], damage), { error: 'Error: damage', farewells: 0 });
  t.match(await join(0, [6], damage), { error: 'Error: damage', farewells: 0, reads: 0 });
});
