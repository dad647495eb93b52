/** What `status` shows of the agent's tasks: their last success, and those that are overdue. */
import t from 'tap';
import { runAgent } from '../../host/archiver/agent/agent.js';
import { Stop } from '../../host/archiver/stop.js';
import type { TaskTimes } from '../../host/archiver/state/heartbeat.js';
import { HOUR_MS, MINUTE_MS } from '../../host/archiver/tuning.js';
import { problemsOf } from '../../host/cli/archive/status.js';
import { TASK_NAMES } from '../../host/observe/archive/tasks.js';
import { TargetError, UnavailableError } from '../../host/archiver/targets/target.js';
import { ONE, ON_DEMAND, Scene } from './scene.js';

/** `locks` needs a target with Object Lock. */
const NAMES = TASK_NAMES.filter((name) => name !== 'locks');
const KEEP = `${ON_DEMAND}keep: 8h\n`;

/** It polls rarely, so that days pass quickly. */
function startAgent(s: Scene, mount = s.mount): void {
  const tuning = { pollMs: 2 * MINUTE_MS, heartbeatMs: 10 * MINUTE_MS, waiterIdlePollMs: HOUR_MS / 4 };
  void runAgent({ ...s.effects(mount.volume()), tuning }, new Stop(s.clock));
}

async function tasksOf(s: Scene): Promise<TaskTimes[]> {
  return (await s.status()).agents[0]?.tasks ?? [];
}

const namesOf = (tasks: readonly TaskTimes[] = []): string[] => tasks.map(({ name }) => name).sort();
const overdue = async (s: Scene): Promise<string[]> =>
  namesOf((await tasksOf(s)).filter((task) => task.overdue));

/** `status` expects a heartbeat every 10 s. */
async function problems(s: Scene): Promise<string> {
  const status = await s.status();
  return problemsOf({ ...status, agents: status.agents.map((a) => ({ ...a, alive: true })) }).join();
}

void t.test('every task succeeds, and only the keeper has its tasks', async (t) => {
  const s = await Scene.start(`${ONE}${KEEP}quotas: true\n`);
  await s.write('a');
  startAgent(s);
  startAgent(s, s.cluster.mount());
  await s.clock.advance(2 * HOUR_MS);
  const { agents } = await s.status();
  const [keeper, other] = [true, false].map((is) => agents.find((a) => a.keeper === is)?.tasks);
  t.strictSame(namesOf(keeper), NAMES.toSorted());
  t.strictSame(namesOf(keeper).filter((name) => !namesOf(other).includes(name)),
    ['audit', 'base', 'catalogue', 'expiry', 'index', 'ledgers', 'limits', 'pins', 'sweep']);
  t.strictSame(namesOf(keeper?.filter((task) => task.succeeded === null || task.overdue)), []);
});

void t.test('run --once leaves out only the tasks that keep an agent alive', async (t) => {
  const s = await Scene.start(`${ONE}${KEEP}quotas: true\n`);
  await s.once();
  const ran = namesOf((await s.status()).lastOnce?.tasks?.filter((task) => task.succeeded !== null));
  t.strictSame(NAMES.filter((name) => !ran.includes(name)),
    ['waiters', 'control', 'heartbeat', 'state', 'space', 'survey', 'staged', 'help']);
});

for (const how of ['fails', 'hangs'] as const) {
  void t.test(`a sweep that ${how} is overdue after a day, until one succeeds`, async (t) => {
    const s = await Scene.start(ONE + KEEP);
    await s.write('a');
    await s.once();
    s.mount.unlink('a');
    let [isBroken, firstMs] = [true, Infinity];
    s.near.onStep = async ({ op, key }) => {
      if (op !== 'delete' || !key.startsWith('c/') || !isBroken) return;
      firstMs = Math.min(firstMs, s.clock.monotonicMs());
      if (how === 'fails') throw new TargetError('refused', 'near', 'object lock');
      while (isBroken as boolean) await s.clock.sleep(HOUR_MS);
    };
    startAgent(s);
    while (s.clock.monotonicMs() < firstMs + 22 * HOUR_MS) await s.clock.advance(HOUR_MS);
    t.notOk((await overdue(s)).includes('sweep'));
    if (how === 'fails') t.match(await problems(s), /task sweep on sim has failed: .*object lock/);
    await s.clock.advance(4 * HOUR_MS);
    t.ok((await overdue(s)).includes('sweep'));
    t.match(await problems(s), how === 'fails' ? /task sweep on sim is overdue: 1 containers could not be removed/
      : /task sweep on sim is overdue/);
    isBroken = false;
    await s.clock.advance(4 * HOUR_MS);
    t.strictSame([await overdue(s), s.containers()], [[], []]);
  });
}

void t.test('a task that the policy has dropped is not overdue', async (t) => {
  const policy = (verify: string): string => `targets: {near: {folder: /n, verify: ${verify}}}\n${KEEP}`;
  const s = await Scene.start(policy('1h'));
  await s.write('a');
  await s.once();
  s.near.onStep = ({ op, key }) => {
    if (op === 'get' && key.startsWith('c/')) throw new UnavailableError('near', 'no cartridge');
  };
  startAgent(s);
  await s.clock.advance(3 * HOUR_MS);
  t.match((await tasksOf(s)).find(({ name }) => name === 'verify'), { error: /could not be verified/ });
  await s.setPolicy(policy('never'));
  await s.clock.advance(HOUR_MS);
  t.match((await tasksOf(s)).find(({ name }) => name === 'verify'), { error: null, overdue: false });
});
