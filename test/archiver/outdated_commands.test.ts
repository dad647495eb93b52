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
import { ON_DEMAND, Scene, TWO } from './scene.js';

const NEAR = TWO.replace('[near, far]', '[near]') + ON_DEMAND;
const FAR = TWO.replace('[near, far]', '[far]') + ON_DEMAND;
const CHANGED = 'the policy has changed; run the command again';

/** Each returns its failures. */
const COMMANDS: Record<string, (ctx: Context, ino: bigint) => Promise<string[]>> = {
  async copy(ctx, ino) {
    const failures: string[] = [];
    await FileCommands.run(ctx, (commands) =>
      commands.copy([{ ino }], (_, reason) => { failures.push(reason); }));
    return failures;
  },
  'run --once': async (ctx) => (await runOnce(ctx)).undone,
};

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

      const paused = new Promise<(outcome?: Promise<void>) => void>((resolve) => {
        s.far.onStep = (step) => {
          if (step.op !== 'put' || step.phase !== phase || !step.key.startsWith(key)) return;
          s.far.onStep = null;
          return new Promise<void>((resume) => { resolve(resume); });
        };
      });
      await using ctx = await s.clock.until(Context.open(s.effects()));
      const ended = command(ctx, ino).then(() => 'success', (e: unknown) => (e as Error).message);
      const resume = await s.clock.until(paused);

      await s.setPolicy(NEAR);
      // Real targets fail their waiting calls when they are closed.
      s.far.close = () => {
        s.far.close = () => undefined;
        if (hangs) resume(Promise.reject(new TargetError('down', 'far', 'closed')));
      };
      if (!hangs) resume();

      t.equal(await s.clock.until(ended, MINUTE_MS), CHANGED);
      if (hangs) t.strictSame(s.containers(s.far), []);

      t.strictSame(await s.with((again) => command(again, ino)), [], 'a second run succeeds');
      t.equal(s.containers(s.near).length, 1);
    });
  }
}
