/**
 * `run --once` reports success only when a new target is filled, also beside an agent. An agent
 * that records a read moves the file in the change index, where the run's walks can miss it.
 */
import t from 'tap';
import { runAgent } from '../../host/archiver/agent/agent.js';
import { Stop } from '../../host/archiver/stop.js';
import { seeded } from '../lib/core.js';
import { nightly } from '../lib/mounted.js';
import { seedRange } from '../lib/seeds.js';
import type { Scene } from './scene.js';
import { ONE, ON_DEMAND, TWO } from './scene.js';
import { archived } from './scene_steps.js';

async function withNewTarget(oldPolicy: string, newPolicy: string): Promise<Scene> {
  const s = await archived(oldPolicy + ON_DEMAND);
  await s.once();
  await s.read('a');
  await s.setPolicy(newPolicy);
  return s;
}

/** The audit also fills the new target from an existing copy, but only a walk makes the first. */
const CHANGES = {
  'has a copy': { from: ONE, to: TWO },
  'needed no copy':
    { from: ONE.replace('rules: [', 'rules: [{match: a, copies: []}, '), to: TWO + ON_DEMAND },
};

for (const [what, { from, to }] of Object.entries(CHANGES)) {
  void t.test(`a read is recorded just before the rescan of a file that ${what}`, async (t) => {
    const s = await withNewTarget(from, to);
    await using file = await s.mount.volume().openPath('a');
    const volume = s.mount.volume();
    let isRecorded = false;
    volume.onStep = async (op) => {
      if (isRecorded || !/^setxattr .*\.rescan$/.test(op)) return;
      isRecorded = true;
      await file?.touch();
    };

    t.strictSame(await s.once(volume), []);
    t.ok(isRecorded);
    t.equal(s.containers(s.far).length, 1, 'the new target has the file');
  });
}

for (const seed of seedRange(nightly() ? 300 : 1)) {
  void t.test(`the agent starts on the new policy at the same time, seed ${seed}`, async (t) => {
    const s = await withNewTarget(ONE, TWO);
    const below = seeded(seed);
    const agent = s.mount.volume();
    const once = s.mount.volume();
    for (const volume of [agent, once]) {
      const maxMs = 1 + below(40);
      volume.onStep = () => s.clock.sleep(below(below(20) === 0 ? 20 * maxMs : maxMs));
    }

    const stop = new Stop(s.clock);
    const ended = runAgent(s.effects(agent), stop, { noStage: false });
    t.strictSame(await s.once(once), []);
    t.ok(s.containers(s.far).length > 0, 'the new target has the file');
    stop.stop();
    await s.clock.until(ended);
  });
}
