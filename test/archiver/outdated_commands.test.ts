/**
 * `archive copy` and `run --once` can run for days. When the policy changes, they end with an
 * error, and send no further data to the targets of the earlier rules.
 */
import t from 'tap';
import { runOnce } from '../../host/archiver/agent/once.js';
import { FileCommands } from '../../host/archiver/commands/file_commands.js';
import { Context } from '../../host/archiver/store/context.js';
import { TargetError } from '../../host/archiver/targets/target.js';
import { MINUTE_MS } from '../../host/archiver/tuning.js';
import type { MemoryTarget, Step } from './memory_target.js';
import { AT_ONCE, ONE, ON_DEMAND, Scene, TWO, bytesOf } from './scene.js';

const NEAR = TWO.replace('[near, far]', '[near]') + ON_DEMAND;
const FAR = TWO.replace('[near, far]', '[far]') + ON_DEMAND;
const CHANGED = 'the policy has changed; run the command again';

/** A rejected `outcome` fails the paused step. */
type Resume = (outcome?: Promise<void>) => void;

/** @returns the failures */
async function copy(ctx: Context, ino: bigint): Promise<string[]> {
  const failures: string[] = [];
  await FileCommands.run(ctx, (commands) =>
    commands.copy([{ ino }], (_, reason) => { failures.push(reason); }));
  return failures;
}

function outcomeOf(command: Promise<unknown>): Promise<string> {
  return command.then(() => 'success', (e: unknown) => (e as Error).message);
}

/** Resolves when the first matching step has begun. */
function pauseAt(target: MemoryTarget, matches: (step: Step) => boolean): Promise<Resume> {
  return new Promise((resolve) => {
    target.onStep = (step) => {
      if (!matches(step)) return;
      target.onStep = null;
      return new Promise<void>((resume) => { resolve(resume); });
    };
  });
}

/** Real targets fail their waiting calls when they are closed. */
function failOnClose(target: MemoryTarget, resume: Resume): void {
  target.close = () => {
    target.close = () => undefined;
    resume(Promise.reject(new TargetError('down', target.name, 'closed')));
  };
}

const COMMANDS = { copy, 'run --once': async (ctx: Context) => (await runOnce(ctx)).undone };

/** The step of `far` during which the policy changes, and whether that step hangs. */
const MOMENTS = {
  'during an upload that hangs': { key: 'c/', phase: 'begin', hangs: true },
  'at the end of the last upload': { key: 'c/', phase: 'done', hangs: false },
  'during the catalogue part': { key: 'n/0', phase: 'done', hangs: false },
};

for (const [name, command] of Object.entries(COMMANDS)) {
  for (const [moment, { key, phase, hangs }] of Object.entries(MOMENTS)) {
    void t.test(`${name}, with a new policy ${moment}`, async (t) => {
      const s = await Scene.start(FAR);
      await s.write('a');
      s.cluster.commitAll();
      const { ino } = s.mount.find('a');

      const paused = pauseAt(s.far, (step) =>
        step.op === 'put' && step.phase === phase && step.key.startsWith(key));
      await using ctx = await s.clock.until(Context.open(s.effects()));
      const ended = outcomeOf(command(ctx, ino));
      const resume = await s.clock.until(paused);

      await s.setPolicy(NEAR);
      if (hangs) failOnClose(s.far, resume);
      else resume();

      t.equal(await s.clock.until(ended, MINUTE_MS), CHANGED);
      if (hangs) t.strictSame(s.containers(s.far), []);

      t.strictSame(await s.with((again) => command(again, ino)), [], 'a second run succeeds');
      t.equal(s.containers(s.near).length, 1);
    });
  }
}

void t.test('copy ends although its read waits for a file that was just released', async (t) => {
  const s = await Scene.start(ONE + AT_ONCE);
  const contents = bytesOf('a', 30_000);
  await s.mount.write('a', contents);
  s.cluster.commitAll();

  const volume = s.mount.volume();
  const reading = new Promise<() => void>((resolve) => {
    volume.onStep = (op) => {
      if (op !== 'read') return;
      volume.onStep = null;
      return new Promise<void>((resume) => { resolve(resume); });
    };
  });
  await using ctx = await s.clock.until(Context.open(s.effects(volume)));
  const ended = outcomeOf(copy(ctx, s.mount.find('a').ino));
  const resumeRead = await s.clock.until(reading);
  await s.once();
  t.strictSame(s.offline('a'), ['a']);

  const staging = pauseAt(s.near, ({ op, key }) => op === 'get' && key.startsWith('c/'));
  resumeRead();
  const resume = await s.clock.until(staging);
  await s.setPolicy(`${ONE}${AT_ONCE}keep: 400d\n`);
  failOnClose(s.near, resume);

  t.equal(await s.clock.until(ended, 10 * MINUTE_MS), CHANGED);
  t.strictSame(await s.read('a'), contents);
});
