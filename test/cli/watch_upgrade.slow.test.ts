/**
 * `doctor --notify` with the state that the code of release 0.5.0 writes, and the reverse.
 */
import { pathToFileURL } from 'node:url';
import t from 'tap';
import { RELEASE_0_5_0, buildRelease, skipWithoutCommit } from '../release/build.js';
import type { Host, Release } from './watch_host.js';
import { CURRENT, DAY_SEC, DUMPS_OFF, DUMP_FAILED, EMPTIED, NOT_UPLOADED, NO_AGENT, REWORDED, Timer,
  down, members, withTarget, withoutStatus } from './watch_host.js';

const skip = skipWithoutCommit(RELEASE_0_5_0);

async function loadRelease(): Promise<Release> {
  const program = pathToFileURL(await buildRelease(RELEASE_0_5_0));
  const load = (path: string): Promise<Release> =>
    import(new URL(`../admin/${path}`, program).href) as Promise<Release>;

  return { ...await load('doctor/verdict.js'), ...await load('watch/watch.js') };
}

/** Each with its repair. */
const FAULTS: [Host, Host][] = [
  [DUMPS_OFF, {}], [DUMP_FAILED, {}], [NO_AGENT, {}], [NOT_UPLOADED, {}],
  [down('t-1', 't-2'), {}], [EMPTIED, withTarget({ lacksObjects: false })],
  [members('absent'), members('begun')],
  [{ space: 'data total 100 free 5\n' }, { space: 'data total 100 free 50\n' }],
  [{ days: 15, volume: { failedFiles: 2, lostContainers: 1, copyOverdueSec: DAY_SEC } }, {}],
];

t.test('alerts that release 0.5.0 shares with this one', { skip }, async (t) => {
  const released = await loadRelease();

  /** A timer that the release has run, and that is then upgraded. */
  const upgradedAfter = async (...hosts: Host[]): Promise<Timer> => {
    const timer = new Timer();
    timer.release = released;
    for (const host of hosts) await timer.run(host);
    timer.release = CURRENT;
    return timer;
  };

  await t.test('an upgrade and a downgrade send nothing, and a repair is reported', async (t) => {
    for (const [fault, repaired] of FAULTS) {
      const timer = new Timer();
      timer.release = released;
      t.match(await timer.run(fault), 'New:');

      for (const release of [CURRENT, CURRENT, released, CURRENT]) {
        timer.release = release;
        t.equal(await timer.run(fault), '', JSON.stringify(fault));
      }
      t.match(await timer.run(repaired), /No problems found[^]*No longer found/);
    }
  });

  await t.test('a repair during the upgrade', async (t) => {
    for (const [fault, repaired] of FAULTS) {
      const timer = await upgradedAfter(fault);
      t.match(await timer.run(repaired), /No problems found[^]*No longer found/);
      t.equal(await timer.run(repaired), '');
    }
  });

  await t.test('only the second check finds the fault', async (t) => {
    const timer = await upgradedAfter(DUMPS_OFF);
    t.equal(await timer.run({}, DUMPS_OFF), '');
    t.equal(await timer.run(DUMPS_OFF), '');
  });

  await t.test('the first runs after the upgrade lack evidence', async (t) => {
    const timer = await upgradedAfter(down('t-1'));
    t.equal(await timer.run(withoutStatus(1)), '');
    t.equal(await timer.run({ ...withoutStatus(1), ...NOT_UPLOADED }), '', 'a consequence');
    t.equal(await timer.run(down('t-1')), '');
    t.match(await timer.run(down('t-1', 't-2')), /New:\n.*t-2[^]*Still present:\n.*t-1/);

    const unsampled = await upgradedAfter(EMPTIED);
    t.equal(await unsampled.run(withTarget({})), '', 'the agent has taken no sample yet');
  });

  await t.test('the first run after a second upgrade lacks evidence', async (t) => {
    const timer = new Timer();
    t.match(await timer.run(down('t-1')), 'New:');
    timer.release = released;
    t.equal(await timer.run(down('t-1')), '');

    timer.release = CURRENT;
    t.equal(await timer.run(withoutStatus(1)), '');
  });

  await t.test('an undelivered message stays due', async (t) => {
    const timer = new Timer();
    timer.release = released;
    await timer.run(DUMPS_OFF);
    timer.isProgramBroken = true;
    await t.rejects(timer.run(down('t-1')), /not delivered/);

    timer.release = CURRENT;
    timer.isProgramBroken = false;
    t.match(await timer.run(down('t-1')), /New:\n.*t-1[^]*No longer found:\n.*dumps are off/);
    t.equal(await timer.run(down('t-1')), '');
  });

  await t.test('a converted alert no longer depends on its text', async (t) => {
    const timer = await upgradedAfter(down('t-1'));
    await timer.run(down('t-1'));

    timer.release = REWORDED;
    t.equal(await timer.run(down('t-1')), '');
  });
});
