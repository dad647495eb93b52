/** `run --once` reports success only when a new target is filled, also beside an agent. */
import t from 'tap';
import { runAgent } from '../../host/archiver/agent/agent.js';
import { Stop } from '../../host/archiver/stop.js';
import { seeded } from '../lib/core.js';
import { ONE, ON_DEMAND, Scene, TWO } from './scene.js';

/** In these, the agent records a read, and so moves the file, after the run's first commit. */
const SEEDS = process.env['SCOUTFS_SEEDS'] === undefined ? [83, 162, 218]
  : Array.from({ length: Number(process.env['SCOUTFS_SEEDS']) }, (_, i) => i + 1);

for (const seed of SEEDS) {
  void t.test(`the agent starts on the new policy at the same time, seed ${seed}`, async (t) => {
    const s = await Scene.start(ONE + ON_DEMAND);
    await s.write('a');
    await s.once();
    await s.once();
    await s.read('a');
    await s.setPolicy(TWO);
    const below = seeded(seed);
    const [agent, once, stop] = [s.mount.volume(), s.mount.volume(), new Stop(s.clock)];
    for (const volume of [agent, once]) {
      const maxMs = 1 + below(40);
      volume.onStep = () => s.clock.sleep(below(below(20) === 0 ? 20 * maxMs : maxMs));
    }
    const ended = runAgent(s.effects(agent), stop, { noStage: false });
    t.strictSame(await s.once(once), []);
    t.ok(s.containers(s.far).length > 0, 'the new target has the file');
    stop.stop();
    await s.clock.until(ended);
  });
}
