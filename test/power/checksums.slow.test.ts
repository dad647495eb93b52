/**
 * A power cut never makes good data differ from its checksums. checksums/trial.ts has the rules.
 *
 * The default run recovers only the worst cuts. The nightly run recovers all outcomes of all cuts,
 * also for a sync log without data.
 */
import t from 'tap';
import { nightly } from '../lib/mounted.js';
import { SEEDED, seedRange } from '../lib/seeds.js';
import type { SimMount, SimVolume, SimVolumeOptions } from '../lib/simmount.js';
import type { Script } from './checksums/changes.js';
import { FREE_SCRIPTS, SCRIPTS, randomWork } from './checksums/changes.js';
import { BARRIER_MUTATIONS, NO_BARRIER } from './checksums/mutations.js';
import type { Files, Scene, TrialOptions } from './checksums/trial.js';
import { Trial } from './checksums/trial.js';
import { Violation } from './power.js';

const LONG = nightly();
const VOLUMES: Record<string, SimVolumeOptions> = {
  'default volume': {},
  ...LONG && { 'sync log': { syncLog: true } },
  'sync log with data': { syncLog: true, logsData: true },
};
const SEEDS = seedRange(LONG ? 100 : 1);
const STEPS = LONG ? 20 : 10;

t.setTimeout(LONG ? 4 * 3_600_000 : 240_000);

async function violationOf(run: Promise<unknown>): Promise<string | null> {
  try {
    await run;
    return null;
  } catch (e) {
    if (e instanceof Violation) return e.message;
    throw e;
  }
}

/** @returns the commits and log records that the script itself has caused */
async function runScript(trial: Trial, from: SimVolume, script: Script): Promise<number> {
  let syncs = 0;
  await trial.run(from, async ({ mounts, files }) => {
    const { counters } = (mounts[0] as SimMount).client;
    const count = (): number =>
      counters.get('trans_commit_written') + counters.get('sync_log_records');
    const before = count();
    await script(files[0] as Files);
    syncs = count() - before;
  });
  return syncs;
}

for (const [kind, volume] of Object.entries(VOLUMES)) {
  const start = async (o: Partial<TrialOptions> = {}): Promise<[Trial, SimVolume]> => {
    const trial = new Trial({ at: kind, seed: 1, volume, isWorstCaseOnly: !LONG, ...o });
    return [trial, await trial.prepare()];
  };

  t.test(`${kind}: every kind of change`, async (t) => {
    const [trial, prepared] = await start();
    const syncs = new Map<string, number>();
    for (const [name, script] of Object.entries(SCRIPTS)) {
      const run = runScript(trial, prepared, script).then((count) => syncs.set(name, count));
      t.equal(await violationOf(run), null, name);
    }
    t.comment(`${trial.comparedNr} recovered files had a record`);

    for (const name of Object.keys(FREE_SCRIPTS)) t.equal(syncs.get(name), 0, `${name}: no sync`);
    t.equal(syncs.get('writeback'), 1, 'two overwrites: one sync');
  });

  t.test(`${kind}: mutations are detected`, async (t) => {
    const [trial, prepared] = await start();
    for (const { name, script, apply } of BARRIER_MUTATIONS) {
      const undo = apply();
      const found = await violationOf(runScript(trial, prepared, SCRIPTS[script])).finally(undo);
      t.match(found, /cut at event .*: reading file failed\n.*DATA_MISMATCH/, name);
    }

    t.teardown(NO_BARRIER.apply());
    const unchecked = await start({ options: 'verify_data=0' });
    t.match(await violationOf(runScript(...unchecked, SCRIPTS.overwrite)),
      /differs from the record/, 'also if the mount checks nothing');
  });

  t.test(`${kind}: random changes`, SEEDED, async (t) => {
    for (const seed of SEEDS) {
      const mountsNr = 1 + seed % 2;
      const work = (scene: Scene): Promise<void> =>
        randomWork(scene, { steps: STEPS, workers: 1 + (seed + 1) % 3, restarts: seed % 5 === 1 });
      const [trial, prepared] = await start({ at: `${kind}, seed ${seed}`, seed, mountsNr });
      const run = async (): Promise<void> => {
        const cuts = await trial.run(prepared, work);
        // A recovered file can have bytes of a lost append past its EOF.
        const cut = LONG ? cuts[cuts.length >> 1] : undefined;
        if (cut !== undefined) await trial.run(cut.volume, work, cut.seed);
      };

      t.equal(await violationOf(run()), null, `seed ${seed}`);
      t.ok(trial.comparedNr > 0, `${trial.comparedNr} recovered files had a record`);
    }
  });
}
