/** The agent's part in the operation of a tape pool: it reports its health, and creates dead space. */
import t from 'tap';
import { Monitor, Stats } from '../../host/archiver.js';
import { checksumWarnings } from '../../host/archiver/commands/checksum_support.js';
import { parsePolicy } from '../../host/archiver/policy/parser.js';
import { parseReport } from '../../host/observe/archive/agent_report.js';
import type { TapeHealth } from '../../host/observe/archive/tape_health.js';
import { ON_DEMAND, Scene, TAPE } from './scene.js';

t.test('the report follows the health of the library', async (t) => {
  const { s, tape } = await Scene.withTape(TAPE + ON_DEMAND);
  let health: TapeHealth | null = { drives: 2, wanted: ['A1'] };
  Object.assign(tape, { announced: { ...tape.announced, health: true }, health: () => Promise.resolve(health) });
  let report = '';
  const monitor = new Monitor(s.effects(), new Stats(), true, async (text) => { report = text; });
  monitor.start();
  await s.clock.advance(10_000);
  t.strictSame(parseReport(report).targets[0]?.tape, health);
  health = null;
  await s.clock.advance(70_000);
  t.equal(parseReport(report).targets[0]?.tape, undefined, 'a failure leaves no stale figures');
  await monitor.end();
});

t.test('a container on tape is deleted after keep, unless a file needs part of it', async (t) => {
  const { s, tape } = await Scene.withTape(`${TAPE}${ON_DEMAND}keep: 1h`);
  await s.write('a', 'b', 'c');
  await s.once();
  const partlyUsed = s.containers(tape);
  await s.write('d');
  await s.once();
  t.equal(s.containers(tape).length, 2);
  for (const name of ['b', 'c', 'd']) s.mount.unlink(name);
  for (let round = 0; round < 4; round++) {
    s.cluster.commitAll();
    await s.once();
    await s.clock.advance(3_600_000);
  }
  t.strictSame(s.containers(tape), partlyUsed);
});

t.test('a sampled read-back from tape causes no warning about checksums', async (t) => {
  const { s } = await Scene.withTape(TAPE + ON_DEMAND);
  const text = TAPE.replace('sequential: true', '$&, confirm: checksum, confirm_sample: 2%');
  t.strictSame(await checksumWarnings(s.effects(), parsePolicy(Buffer.from(text), 'policy')), []);
});
