/**
 * `scoutfs recover` can be killed at any point and run again: it then ends with the same files and
 * the same exit status, and breaks no rule of `forks/oracle.ts`. The nightly run kills it after
 * every write.
 */
import t from 'tap';
import { nightly } from '../lib/mounted.js';
import { rollBack } from './forks/devices.js';
import { Explorer } from './forks/explore.js';
import { listsPath, treeText } from './forks/observe.js';
import { beginRecovery, continueRecovery } from './forks/recover.js';
import { startWorld } from './forks/starts.js';
import { runAgent } from './forks/steps.js';
import { write } from './forks/users.js';

const KILLS = nightly() ? Infinity : 6;

/** The manual gives status 4 if contents had no copy, as two files of the snapshot (`starts.ts`). */
const RECOVERIES: readonly [title: string, start: string, sequence: string, status: number][] = [
  ['a rebuild', 'archived', 'recover-no-dump', 0],
  ['a rebuild of an earlier time', 'archived', 'recover-at', 0],
  ['a dump on two blank devices', 'archived', 'recover-both', 0],
  ['a dump beside the old data device', 'archived', 'recover-meta', 0],
  ['a repair without the data device', 'archived', 'change,recover-data', 4],
  ['a rollback that catches up', 'archived', 'rollback-both,recover', 0],
  ['a rollback that keeps its state', 'archived', 'rollback-both,recover-keep', 4],
  ['a rebuild beside an open tip', 'archived', 'rollback-both,takeover,work,recover-both', 4],
  ['a dump from before a new key', 'rekeyed', 'recover-both', 0],
];

for (const [title, start, sequence, status] of RECOVERIES) {
  void t.test(title, async (t) => {
    const explorer = new Explorer({ starts: [start], steps: [], kills: KILLS });
    const { whole, continued } =
      await explorer.runKilled(start, sequence.split(','), 'recover-again', nightly());

    t.strictSame(explorer.findings.lines(), []);
    t.equal(whole.status, status);
    t.ok(continued.size >= 3, 'the kills have interrupted it');

    for (const [point, world] of continued) {
      t.strictSame([world.status, treeText(world.volume.tree)],
        [status, treeText(whole.volume.tree)], `killed after ${point} of ${whole.writes} writes`);
    }
  });
}

void t.test('the report has a file whose name looks like advice', async (t) => {
  const name = 'scoutfs recover --discard';
  const world = (await startWorld('archived')).next();
  await write(world, name);
  await runAgent(world);
  await rollBack(world, 'both');

  t.ok(await beginRecovery(world, { lost: 'none', rollback: 'keep-state' }));
  t.ok(listsPath(await continueRecovery(world), name));
});
