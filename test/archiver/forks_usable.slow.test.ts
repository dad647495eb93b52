/**
 * After a repack or a purge, each route of a recovery keeps the rules of `forks/usable.ts`. The
 * nightly run has every route after every history. `recover_kills` interrupts such recoveries.
 */
import t from 'tap';
import { nightly } from '../lib/mounted.js';
import { Explorer } from './forks/explore.js';

const ROUTES = ['rebuild', 'load,roll-forward', 'load-offline,roll-forward', 'recover-no-dump',
  'recover-offline', 'recover-both', 'recover-meta', 'recover-data', 'recover-at',
  'rollback-both,recover'];

const HISTORIES: readonly [title: string, steps: string, defaultRoutes: string[]][] = [
  ['only the volume has the repack', 'repack', ['recover-data']],
  ['only the catalogue has the repack', 'repack,agent',
    ['rebuild', 'recover-both', 'recover-meta', 'recover-data', 'rollback-both,recover']],
  ['only a dump has the repack', 'repack,dump', ['load-offline,roll-forward', 'recover-both']],
  ['a dump and a later part have the repack', 'repack,dump,agent', ['recover-both']],
  ['a second disaster follows at once', 'repack,agent,recover-both', ['recover-no-dump']],
  ['a second disaster follows the offline route', 'repack,purge,agent,recover-offline',
    ['recover-offline']],
  ['a second recovery loads the same dump', 'repack,dump,recover-both', ['recover-both']],
  ['a purge follows the dump', 'purge', ['recover-meta']],
  ['a target is down during a purge', 'repack,lose-near,purge,regain',
    ['rebuild', 'recover-both', 'recover-data', 'recover-at']],
];

for (const [title, history, defaultRoutes] of HISTORIES) {
  void t.test(title, async (t) => {
    for (const route of nightly() ? ROUTES : defaultRoutes) {
      const explorer = new Explorer({ starts: [], steps: [], kills: 0 });
      const steps = `${history},${route}`.split(',');
      const { versions, volume } = await explorer.runSequence('unpacked', steps);

      t.strictSame(explorer.findings.lines(), [], route);

      // The oracle accepts any refusal, and forgets what a volume was accepted without.
      t.strictSame([volume.rebuilding, volume.recovering], [null, null], 'it has ended');
      t.equal(versions.purged.size > 0, steps.includes('purge'), 'a purge was checked');
      t.equal(versions.replacements.size > 0, steps.includes('repack'), 'a repack was checked');
    }
  });
}

void t.test("a repair just after a rebuild gives no file another's data", async (t) => {
  const explorer = new Explorer({ starts: [], steps: [], kills: 0 });
  const { volume } =
    await explorer.runSequence('unpacked', ['recover-no-dump', 'repack', 'recover-data']);

  t.strictSame(explorer.findings.lines(), []);
  t.equal(volume.recovering, null, 'it has ended');
});

void t.test("originals are owed from a rebuilt volume's first base on", async (t) => {
  for (const first of [[], ['agent']]) {
    const explorer = new Explorer({ starts: [], steps: [], kills: 0 });
    const { versions } = await explorer.runSequence('unpacked',
      ['recover-no-dump', ...first, 'repack', 'agent', 'recover-no-dump']);

    t.strictSame(explorer.findings.lines(), []);
    t.equal(versions.replacements.size > 0, first.length > 0);
  }
});
