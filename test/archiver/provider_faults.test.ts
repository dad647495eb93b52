/**
 * A copy that its storage will delete replaces no other data, and a refused read condemns no
 * object. `mounted/lifecycle_rules.test.ts` has the rules themselves, on a real server.
 */
import t from 'tap';
import { examineArchive } from '../../host/admin/recover/archive.js';
import type { Kit } from '../../host/admin/kit/kit_format.js';
import { Monitor } from '../../host/archiver/commands/monitor.js';
import { checkPolicyChange, forgetTarget, initArchive, readPolicy, testNewTargets }
  from '../../host/archiver/commands/setup.js';
import { expiryProblems } from '../../host/archiver/commands/status_objects.js';
import { resultOf } from '../../host/archiver/commands/user_release.js';
import { Stats } from '../../host/archiver/stats.js';
import { Context } from '../../host/archiver/store/context.js';
import { copiesOn, verifyCatalogue, verifyCopy } from '../../host/archiver/store/verify.js';
import { STALL_MS } from '../../host/archiver/targets/stall.js';
import type { TargetFailure } from '../../host/archiver/targets/target.js';
import { TargetError } from '../../host/archiver/targets/target.js';
import { HOUR_MS, MINUTE_MS } from '../../host/archiver/tuning.js';
import { problemsOf } from '../../host/cli/archive/status.js';
import { checkCatalogue } from '../../host/cli/archive/verify.js';
import { parseReport } from '../../host/observe/archive/agent_report.js';
import { check, withTarget } from '../cli/watch_host.js';
import type { MemoryTarget } from './memory_target.js';
import { AT_ONCE, ONE, ON_DEMAND, Scene, TWO, bytesOf } from './scene.js';
import { archived, recover, release, runDays } from './scene_steps.js';

const EXPIRES_MS = Date.UTC(2099, 0, 31);
const RULE = /lifecycle rule "r1" .* 2099-01-31/;

const verify = (s: Scene): Promise<string[]> => s.with(async (ctx) => {
  const verdicts = [];
  for await (const { id, copy } of copiesOn(ctx, ctx.targets.all, [])) {
    verdicts.push(await verifyCopy(ctx, id, copy));
  }
  return verdicts;
});

/** The marker stays readable. */
function fail(target: MemoryTarget, kind: TargetFailure, keys = /^[cn]\//, verb = 'get'): void {
  target.onStep = ({ op, key }) => {
    if (op === verb && keys.test(key)) throw new TargetError(kind, target.name, 'injected');
  };
}

void t.test('an expiring copy permits no release, also beside a lasting one', async (t) => {
  for (const policy of [ONE, TWO]) {
    const s = await Scene.start(policy + AT_ONCE);
    s.near.expiresMs = EXPIRES_MS;
    await s.write('a');
    await s.once();
    await runDays(s, 2);
    t.strictSame([s.copied('a'), s.offline('a'), s.containers().length], [['a'], [], 1]);
    t.match(await release(s, 'a'), { reason: RULE });
    t.match(problemsOf(await s.status()), [RULE]);
    t.notOk((await verify(s)).includes('bad'));

    s.near.expiresMs = null;
    await s.once();
    t.strictSame([s.offline('a'), problemsOf(await s.status())], [['a'], []]);
  }
});

void t.test('an expiring copy does not replace another target', async (t) => {
  const s = await archived(TWO + AT_ONCE);
  await s.setPolicy(TWO.replace('[near, far]', '[near]') + AT_ONCE);
  s.near.expiresMs = EXPIRES_MS;
  await t.rejects(s.setPolicy(ONE + AT_ONCE), /far/);
  await t.rejects(s.with((ctx) => forgetTarget(ctx, 'far')), /far/);
  await t.rejects(s.setPolicy(TWO.replace('/n}', '/moved}') + AT_ONCE), RULE);
  await t.rejects(s.with((ctx) => testNewTargets(ctx.effects, ctx.policy.targets)), RULE);

  s.near.expiresMs = null;
  await t.resolves(s.setPolicy(ONE + AT_ONCE));
});

void t.test('a new bucket is refused if a rule expires objects, or may do so unseen', async (t) => {
  const denied = /target far: .*HTTP 403.*s3:GetLifecycleConfiguration.*--no-lifecycle-rules/;
  const accept = { noLifecycleRules: true };
  const blank = new Scene(false);
  const init = (o = {}): Promise<string> =>
    blank.clock.until(initArchive(blank.effects(), readPolicy(Buffer.from(TWO), 'policy'), o));
  const running = await archived(ONE + ON_DEMAND);

  for (const s of [blank, running]) s.far.expiresMs = EXPIRES_MS;
  await t.rejects(init(accept), RULE);
  await t.rejects(running.setPolicy(TWO), RULE);

  for (const s of [blank, running]) {
    s.far.expiresMs = null;
    s.far.lifecycleDenial = 'HTTP 403';
  }
  await t.rejects(init(), denied);
  await t.rejects(running.setPolicy(TWO, true), denied);
  t.strictSame([blank.near, blank.far, running.far].map(({ objects }) => objects.size), [0, 0, 0]);

  await t.resolves(init(accept));
  await t.rejects(blank.setPolicy(TWO.replace('/f}', '/moved}')), denied);
  const added = readPolicy(Buffer.from(TWO), 'policy').policy.targets.slice(1);
  await t.resolves(running.with((ctx) => checkPolicyChange(ctx, TWO, added, accept)));
});

void t.test('unreadable rules stop nothing at a running site, and doctor has a note', async (t) => {
  const s = await archived(ONE + ON_DEMAND);
  s.near.lifecycleDenial = 'HTTP 403';
  await s.setPolicy(`${ONE + ON_DEMAND}keep: 400d\n`);
  t.equal((await release(s, 'a')).outcome, 'released');
  t.strictSame(problemsOf(await s.status()), []);

  let report = '';
  const monitor = new Monitor(s.effects(), new Stats(), true, async (text) => { report = text; });
  monitor.start();
  t.teardown(() => monitor.end());
  await s.clock.advance(MINUTE_MS);
  t.equal(parseReport(report).targets[0]?.hidesLifecycle, true);

  const { findings } = await check(withTarget({ hidesLifecycle: true }));
  t.match(findings.filter((finding) => finding.check === 'archive storage'),
    [{ level: 'note', text: /lifecycle rules .* cannot be read/ }]);
});

void t.test('releases continue once the rule no longer needs the expiring target', async (t) => {
  const s = await Scene.start(TWO + AT_ONCE);
  s.near.expiresMs = EXPIRES_MS;
  await s.write('a');
  await s.once();
  t.match(await release(s, 'a'), { reason: /from the policy's 'copies'/ });

  await s.setPolicy(TWO.replace('[near, far]', '[far]') + AT_ONCE);
  await runDays(s, 1);
  t.strictSame(s.offline('a'), ['a']);
});

void t.test('the requests for a slow bucket\'s rules are no stall', async (t) => {
  const s = await archived(ONE + ON_DEMAND);
  s.near.checkExpiry = async (_?: string, onProgress?: () => void) => {
    for (let step = 0; step < 4; step++) {
      await s.clock.sleep(STALL_MS / 2);
      onProgress?.();
    }
  };
  const found = await s.clock.until((async () => {
    await using ctx = await Context.open(s.effects(), { mode: 'probe' });
    return await expiryProblems(ctx, ctx.targets.get('near'));
  })());
  t.strictSame(found, []);
});

void t.test('the report and doctor follow the rule', async (t) => {
  const s = await archived(ONE + ON_DEMAND);
  let report = '';
  const monitor = new Monitor(s.effects(), new Stats(), true, async (text) => { report = text; });
  monitor.start();
  t.teardown(() => monitor.end());
  await s.clock.advance(MINUTE_MS);

  s.near.expiresMs = EXPIRES_MS;
  await s.clock.advance(HOUR_MS);
  t.equal(parseReport(report).targets[0]?.expiresMs, EXPIRES_MS);
  s.near.expiresMs = null;
  await s.clock.advance(2 * MINUTE_MS);
  t.equal(parseReport(report).targets[0]?.expiresMs, undefined);

  const { findings } = await check(withTarget({ expiresMs: EXPIRES_MS, unknownObjects: 2 }));
  t.match(findings.filter((finding) => finding.check === 'archive storage'), [
    { level: 'trouble', text: /lifecycle rule .* 2099-01-31/ },
    { level: 'warning', text: /2 objects that this volume does not know/ },
  ]);
});

void t.test('a refused read makes no copy bad and no part lost', async (t) => {
  // A download cap is reported like a lack of space.
  for (const kind of ['refused', 'full'] as const) {
    const s = await archived(ONE + ON_DEMAND);
    fail(s.near, kind);
    t.strictSame([await verify(s), await verify(s)].flat(), ['unreachable', 'unreachable']);
    const { corrupt, lost, errors } = await s.with(verifyCatalogue);
    t.strictSame([corrupt, lost, errors], [0, [], ['target near: injected']]);
    t.not((await release(s, 'a')).outcome, 'released');

    s.near.onStep = null;
    t.strictSame(await verify(s), ['good']);
    await s.once();
    t.equal((await release(s, 'a')).outcome, 'released');
  }
});

void t.test('an agent reports a refusal for the target, and its reader waits', async (t) => {
  const s = await archived(ONE + AT_ONCE);
  fail(s.near, 'refused', /^c\//);
  s.agent();
  const reading = s.mount.read('a');
  await s.clock.advance(1.5 * HOUR_MS);
  const { lost, targets: [near] } = await s.status();
  t.strictSame([lost.containers, near?.badCopies, near?.problems[0]?.kind], [0, 0, 'refused']);

  s.near.onStep = null;
  t.ok((await s.clock.until(reading, HOUR_MS)).equals(bytesOf('a')));
});

void t.test('a copy that was marked bad counts again once it has been read', async (t) => {
  for (const isCold of [false, true]) {
    const s = await Scene.start(`targets: {far: {folder: /f}}\n${AT_ONCE}`, isCold);
    await s.write('a');
    await s.once();
    // 0.6.0 has left the same marks after a refusal.
    fail(s.far, 'down', /^c\//, isCold ? 'stat' : 'get');
    t.strictSame([await verify(s), await verify(s)].flat(), ['unreachable', 'bad']);

    s.far.onStep = null;
    for (const object of s.far.objects.values()) object.state = 'warm';
    t.strictSame(await verify(s), ['good']);
    t.strictSame(problemsOf(await s.status()), []);
  }
});

void t.test('verify reports a catalogue that a selected target refuses to read', async (t) => {
  const s = await archived(TWO + ON_DEMAND);
  fail(s.near, 'refused', /^n\//);
  for (const [name, expected] of [['near', ['target near: injected']], ['far', []]] as const) {
    const errors: string[] = [];
    await s.with((ctx) => checkCatalogue(ctx, [ctx.targets.get(name)], errors));
    t.strictSame(errors, expected);
  }
});

void t.test('a recovery names the refusal of a part, and does not offer its loss', async (t) => {
  const s = await archived(ONE + ON_DEMAND);
  await s.write('b');
  await s.once();
  fail(s.near, 'refused', /^n\/0*1\./);
  await t.rejects(recover(s, (recovery) => recovery.load()),
    { message: /^catalogue part 1 cannot be read: target near: injected(?!.*allow-gaps)/ });
});

void t.test('a change of policy and a recovery warn of a lifecycle rule', async (t) => {
  const s = await archived(TWO + ON_DEMAND);
  s.near.expiresMs = EXPIRES_MS;
  const text = TWO.replace('[near, far]', '[near]') + ON_DEMAND;
  t.match((await s.with((ctx) => checkPolicyChange(ctx, text, []))).warnings.join(), RULE);

  const lines: string[] = [];
  await recover(s, (recovery, { policy }) => {
    recovery.effects.err = (line) => { lines.push(line); };
    return examineArchive(recovery,
      { kit: { policy } as Kit, kitPath: 'kit', allowGaps: false, processes: undefined });
  });
  t.match(lines, [RULE]);
});

void t.test('a refused release names its cause, or the way out', async (t) => {
  const s = await archived(ONE + ON_DEMAND);
  s.near.expiresMs = EXPIRES_MS;
  t.match(resultOf(await release(s, 'a')), { reason: /lifecycle rule/ });

  s.near.expiresMs = null;
  fail(s.near, 'refused', /^c\//);
  await verify(s);
  s.near.onStep = null;
  t.match(await release(s, 'a'), { reason: /scoutfs archive verify/ });
});
