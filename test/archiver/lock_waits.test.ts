/** Which waiting writers an agent names when one of its calls is blocked. */
import t from 'tap';
import { LockWaits } from '../../host/archiver/volume/lock_waits.js';
import { SimClock } from '../lib/simclock.js';

/** File 10 is in directory 1, and file 20 in directory 2. */
async function namedAfter(ms: number, dir: bigint | null): Promise<bigint[]> {
  const clock = new SimClock();
  const waits = new LockWaits(clock);
  void waits.onDirectory(dir, clock.sleep(60_000));
  await clock.advance(ms);
  return waits.among(new Set([10n, 20n]), (ino) => Promise.resolve([ino / 10n]));
}

t.strictSame(await namedAfter(1000, 2n), [], 'a slow call');
t.strictSame(await namedAfter(30_000, 2n), [20n], 'a blocked directory');
t.strictSame(await namedAfter(10_000, null), [], 'a call that waits for a cluster lock');
t.strictSame(await namedAfter(30_000, 3n), [10n, 20n], 'the destination of a rename');
t.strictSame(await namedAfter(70_000, 2n), [], 'a call that has ended');
