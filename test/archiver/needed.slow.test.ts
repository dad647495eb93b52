/** Every version within `keep` survives the administration of targets and policies. */
import t from 'tap';
import { FileCommands } from '../../host/archiver/commands/file_commands.js';
import { keepChange } from '../../host/archiver/commands/keep_change.js';
import { forgetTarget } from '../../host/archiver/commands/setup.js';
import { STATE } from '../../host/archiver/state/keys.js';
import { LedgerCache, inspect, protectionOf } from '../../host/archiver/store/inspect.js';
import { copiesOn, verifyCopy } from '../../host/archiver/store/verify.js';
import { TargetError } from '../../host/archiver/targets/target.js';
import { DAY_MS, HOUR_MS } from '../../host/archiver/tuning.js';
import type { MemoryTarget } from './memory_target.js';
import { archive, restoreIn } from './restore/site.js';
import { ONE, ON_DEMAND, Scene, TWO, bytesOf } from './scene.js';
import { archived, firstLedger, release } from './scene_steps.js';
import { contentsOf } from './sim_cluster.js';

const FOREVER = `${ON_DEMAND}keep: forever\n`;
const TO_FAR = TWO.replace('[near, far]', '[far]');
const ONLY_FAR = 'targets: {far: {folder: /f}}\n';

async function comesBack(s: Scene, name: string, atMs: number, size?: number): Promise<boolean> {
  const { status } = await restoreIn(s, name, { atMs, overwrite: true });
  return status === 0 && contentsOf(s.mount.find(name)).equals(bytesOf(name, size));
}

async function runEvery(s: Scene, ms: number, count: number): Promise<void> {
  for (let i = 0; i < count; i++) {
    await s.clock.advance(ms);
    await s.once();
  }
}

/** The file `a` was archived at `atMs`, and its container is dead. */
async function withDeleted(policy: string): Promise<{ s: Scene; atMs: number }> {
  const s = await Scene.start(policy);
  await s.write('a');
  const atMs = await archive(s);
  s.mount.unlink('a');
  await runEvery(s, DAY_MS, 1);
  return { s, atMs };
}

const forget = (s: Scene, confirm = false): Promise<number> =>
  s.with((ctx) => forgetTarget(ctx, 'near', { confirm }));
const has = (target: MemoryTarget, name: string): boolean =>
  [...target.objects.values()].some(({ bytes }) => bytes.includes(bytesOf(name)));
const partsOf = (target: MemoryTarget): string[] =>
  [...target.objects.keys()].filter((key) => key.startsWith('n/0'));

function refuse(target: MemoryTarget, verb: string, keys?: readonly string[]): void {
  target.onStep = ({ op, key }) => {
    if (op !== verb || keys?.includes(key) === false) return;
    throw new TargetError(op === 'get' ? 'down' : 'refused', target.name, 'injected');
  };
}

void t.test('a retired target leaves its history behind', async (t) => {
  const { s, atMs } = await withDeleted(ONE + FOREVER);
  await t.rejects(s.setPolicy(ONLY_FAR + FOREVER), /only copy of 1 version.*"a".*--confirm/);
  await s.setPolicy(TO_FAR + FOREVER);
  t.strictSame(await s.once(), []);
  const copies = s.containers(s.far);
  t.equal(copies.length, 1);
  s.far.objects.delete(copies[0] as string);
  await t.rejects(forget(s), /only copy of 1 version/, 'a ledger is no evidence');
  await s.once();
  await forget(s);
  await s.setPolicy(ONLY_FAR + FOREVER);
  s.near.objects.clear();
  t.ok(await comesBack(s, 'a', atMs));
});

void t.test('forget sees the versions in a container that has lost its ledger', async (t) => {
  const { s } = await withDeleted(ONE + FOREVER);
  s.mount.unlink(firstLedger(s));
  await s.write('b');
  await s.once();
  await s.setPolicy(TO_FAR + FOREVER);
  await s.once();
  await t.rejects(forget(s), /only copy of 1 version/);
  await s.once();
  await forget(s);
  t.ok(has(s.far, 'a'));
});

void t.test('forget finds a lost ledger although its target is down', async (t) => {
  const { s } = await withDeleted(TWO.replace('[near, far]', '[near]') + FOREVER);
  const ledger = firstLedger(s);
  await s.write('b');
  await s.once();
  s.near.failing = 'down';
  await s.setPolicy(TO_FAR + FOREVER);
  s.mount.unlink(ledger);
  await t.rejects(forget(s), /only copy of 1 version.*"a"/);
});

void t.test('forget refuses if all ledgers are lost, or one and its part is unreadable', async (t) => {
  for (const isOnly of [true, false]) {
    const { s } = await withDeleted(TWO.replace('[near, far]', '[near]') + FOREVER);
    s.mount.unlink(firstLedger(s));
    if (!isOnly) await s.write('b').then(() => s.once());
    await s.setPolicy(TO_FAR + FOREVER);
    await s.once();
    for (const target of isOnly ? [] : [s.near, s.far]) refuse(target, 'get', partsOf(target));
    await t.rejects(forget(s), isOnly ? /only copy of 1 version/ : /cannot tell/);
  }
});

void t.test('a forgotten copy of a deleted file keeps its target, once it is the last', async (t) => {
  const { s, atMs } = await withDeleted(TWO + FOREVER);
  await s.setPolicy(TO_FAR + FOREVER);
  await forget(s);
  for (const key of s.containers(s.far)) s.far.objects.delete(key);

  for (const failing of ['down', null] as const) {
    s.near.failing = failing;
    await t.rejects(s.setPolicy(ONLY_FAR + FOREVER), /only copy of 1 version.*"a".*restore/);
  }
  t.ok(await comesBack(s, 'a', atMs));
  await t.resolves(s.setPolicy(ONLY_FAR + FOREVER, true));
});

void t.test('so does one whose ledger is lost, or whose forget was interrupted', async (t) => {
  for (const fault of ['ledger', 'interrupted']) {
    const { s } = await withDeleted(TWO + FOREVER);
    await s.setPolicy(TO_FAR + FOREVER);
    await forget(s);
    await runEvery(s, DAY_MS, 1);
    if (fault === 'ledger') s.mount.unlink(firstLedger(s));
    else await s.with(({ state }) => state.remove(STATE.forgotten.of('near')));
    for (const key of s.containers(s.far)) s.far.objects.delete(key);

    await t.rejects(s.setPolicy(ONLY_FAR + FOREVER), /only copy of 1 version/, fault);
  }
});

void t.test('so does one whose ledger the forget of another target has emptied', async (t) => {
  const { s } = await withDeleted(TWO + FOREVER);
  await s.setPolicy(TWO.replace('[near, far]', '[]') + FOREVER);
  await forget(s);
  for (const key of s.containers(s.far)) s.far.objects.delete(key);
  await s.with((ctx) => forgetTarget(ctx, 'far'));

  const withoutNear = 'targets: {far: {folder: /f}}\nrules: [{copies: []}]\n';
  await t.rejects(s.setPolicy(withoutNear + FOREVER), /only target near has/);
});

for (const fault of ['unreadable', 'corrupt']) {
  void t.test(`the removal of a forgotten target whose only copy is ${fault}`, async (t) => {
    const { s } = await withDeleted(TWO.replace('[near, far]', '[near]') + FOREVER);
    const [key = ''] = s.containers(s.near);
    if (fault === 'corrupt') s.near.corrupt(key, 40);
    else refuse(s.near, 'get', [key]);

    for (let attempt = 0; attempt < 2; attempt++) {
      await s.with(async (ctx) => {
        for await (const { id, copy } of copiesOn(ctx, ctx.targets.all, [])) {
          await verifyCopy(ctx, id, copy);
        }
      });
      await s.clock.advance(HOUR_MS);
    }
    await s.setPolicy(TO_FAR + FOREVER);
    await s.once();
    await forget(s, true);

    const removal = s.setPolicy(ONLY_FAR + FOREVER);
    if (fault === 'corrupt') await t.rejects(removal, /only target near has/, 'it may be of use');
    else await t.resolves(removal);
  });
}

void t.test('the removal of a forgotten target revives no ledger of a deleted container', async (t) => {
  const { s } = await withDeleted(TWO + FOREVER);
  await s.setPolicy(TO_FAR + FOREVER);
  await forget(s);
  const ledger = firstLedger(s);
  s.mount.unlink(ledger);
  for (const target of [s.near, s.far]) {
    for (const key of s.containers(target)) target.objects.delete(key);
  }

  await s.setPolicy(ONLY_FAR + FOREVER);
  t.equal(s.mount.lookup(ledger), undefined);
});

void t.test('a policy cannot drop a target whose ledgers are all lost, unless forgotten', async (t) => {
  const toNear = TWO.replace('[near, far]', '[near]') + FOREVER;
  const s = await Scene.start(TO_FAR + FOREVER);
  // This `forget` must not count once a rule has named the target again.
  await forget(s);
  await s.setPolicy(toNear);
  await s.write('a');
  await archive(s);
  s.mount.unlink('a');
  await runEvery(s, DAY_MS, 1);
  const ledger = firstLedger(s);
  s.mount.unlink(ledger);
  await t.rejects(s.setPolicy(ONLY_FAR + FOREVER), /only copy of 1 version/);
  await s.setPolicy(TO_FAR + FOREVER);
  await forget(s, true);
  s.mount.unlink(ledger);
  await s.setPolicy(ONLY_FAR + FOREVER);
});

void t.test('a silent target leaves with its history only after a confirmation', async (t) => {
  const { s } = await withDeleted(TWO.replace('[near, far]', '[near]') + FOREVER);
  s.near.failing = 'down';
  await s.setPolicy(TO_FAR + FOREVER);
  await t.rejects(forget(s), /only copy of 1 version/);
  t.equal(await forget(s, true), 1);
});

void t.test('earlier versions go only to the targets of their rules', async (t) => {
  const s = await Scene.start(ONE + FOREVER);
  await s.write('live', 'gone', 'secret');
  await s.once();
  for (const name of ['gone', 'secret']) s.mount.unlink(name);
  await s.setPolicy(TO_FAR.replace('[{', '[{match: secret, copies: [near]}, {') + FOREVER);
  t.strictSame(await s.once(), []);
  t.strictSame(['live', 'gone', 'secret'].map((name) => has(s.far, name)), [true, true, false]);
});

void t.test('a new target gets the versions that a repack has just dropped', async (t) => {
  const keep = `${ON_DEMAND}keep: 10d\n`;
  const s = await Scene.start(ONE + keep);
  await s.write('live');
  await s.mount.write('a', bytesOf('a', 60_000));
  await runEvery(s, 11 * DAY_MS, 2);
  const atMs = await archive(s);
  s.mount.unlink('a');
  await runEvery(s, DAY_MS, 2);
  t.equal(s.containers().length, 2, 'repacked');
  await s.setPolicy(TO_FAR + keep);
  t.strictSame(await s.once(), []);
  await forget(s);
  await s.setPolicy(ONLY_FAR + keep);
  t.ok(await comesBack(s, 'a', atMs, 60_000));
});

void t.test('history is verified and healed, and still expires', async (t) => {
  const { s } = await withDeleted(`${TWO.replace('/n}', '/n, verify: 1d}')}${ON_DEMAND}keep: 5d\n`);
  s.corrupt(s.near, 'a');
  await runEvery(s, 2 * DAY_MS, 1);
  t.ok(has(s.near, 'a'));
  await runEvery(s, 2 * DAY_MS, 2);
  t.strictSame([s.containers(), s.containers(s.far)], [[], []]);
});

void t.test('a target that was rolled back is compared at once', async (t) => {
  for (const policy of [TWO, ONE]) {
    const s = await archived(policy + FOREVER);
    const { objects } = s.near.frozen();
    await s.write('b');
    await s.once();
    s.mount.unlink('b');
    for (const key of s.near.objects.keys()) if (!objects.has(key)) s.near.objects.delete(key);
    const undone = await s.once();
    if (policy === TWO) t.strictSame([undone, has(s.near, 'b')], [[], true]);
    else t.match(undone.join(), /1 containers are missing on all their targets/);
  }
});

void t.test('a moved target must have what no other target has', async (t) => {
  for (const policy of [ONE, TWO]) {
    const s = await archived(policy + FOREVER);
    const [moved, effects] = [s.near.frozen(), s.effects.bind(s)];
    s.effects = (volume) => ({ ...effects(volume), openTarget: (spec) =>
      ('folder' in spec && spec.folder === '/m' ? moved : effects().openTarget(spec)) });
    await s.write('b');
    await s.once();
    const next = policy.replace('/n', '/m') + FOREVER;
    for (const prefix of policy === ONE ? ['c/', 'n/'] : []) {
      await t.rejects(s.setPolicy(next), new RegExp(`new location of target near lacks ${prefix}`));
      for (const [key, o] of s.near.objects) if (key.startsWith(prefix)) moved.objects.set(key, o);
    }
    await s.setPolicy(next);
    t.strictSame([await s.once(), has(moved, 'b')], [[], true]);
  }
});

void t.test('a shorter keep waits for a week or a confirmation', async (t) => {
  const short = (keep: string): string => `${ONE}${ON_DEMAND}keep: ${keep}\n`;
  for (const end of ['corrected', 'confirmed', 'waited']) {
    const { s, atMs } = await withDeleted(ONE + FOREVER);
    await runEvery(s, 8 * DAY_MS, 2);
    t.match(await s.with((ctx) => keepChange(ctx, HOUR_MS)), { fromMs: null, due: { objects: 1 } });
    for (const keep of ['2d', '6m']) {
      await s.setPolicy(short(keep));
      await runEvery(s, 6 * DAY_MS, 1);
    }
    t.equal(s.containers().length, 1, 'each shorter value gets its week');
    t.match((await s.status()).keepHold, { keepMs: null });
    if (end === 'corrected') await s.setPolicy(ONE + FOREVER);
    if (end === 'confirmed') await s.setPolicy(short('6m'), true);
    await runEvery(s, end === 'confirmed' ? 1 : 2 * DAY_MS, 1);
    t.ok(end === 'corrected' ? await comesBack(s, 'a', atMs) : s.containers().length === 0, end);
  }
});

void t.test('an object that keeps failing while its target answers is a bad copy', async (t) => {
  const s = await archived(ONE + FOREVER);
  const verify = (): Promise<string[]> => s.with(async (ctx) => {
    const verdicts = [];
    for await (const { id, copy } of copiesOn(ctx, ctx.targets.all, [])) {
      verdicts.push(await verifyCopy(ctx, id, copy));
    }
    return verdicts;
  });
  s.near.failing = 'down';
  t.strictSame([await verify(), await verify()].flat(), ['unreachable', 'unreachable'], 'an outage');
  s.near.failing = null;
  refuse(s.near, 'get', s.containers());
  t.strictSame(await verify(), ['unreachable']);
  t.match(await release(s, 'a'), { outcome: 'refused', reason: /failed its last read/ });
  t.strictSame(await verify(), ['bad']);
  await s.once();
  t.equal(s.containers().length, 2, 'the online file is copied again');
  t.match(await release(s, 'a'), { outcome: 'released' });
});

void t.test('copy does not report a copy that has failed its last read', async (t) => {
  const s = await archived(ONE.replace('/n}', '/n, verify: 1d}') + FOREVER);
  refuse(s.near, 'get', s.containers());
  await runEvery(s, DAY_MS, 1);
  await s.with((ctx) => FileCommands.run(ctx, (commands) =>
    commands.copy([s.mount.find('a')], (_, reason) => { t.fail(reason); })));
  t.equal(s.containers().length, 2, 'it makes a new one');
});

void t.test('one failed read is forgiven', async (t) => {
  const s = await archived(ONE.replace('/n}', '/n, verify: 1d}') + FOREVER);
  refuse(s.near, 'get', s.containers());
  await runEvery(s, DAY_MS, 1);
  const isFailing = (): Promise<boolean> => s.with(async (ctx) => {
    await using file = await ctx.volume.openPath('a');
    const view = file && await inspect(ctx, file);
    return view !== null && 'failingIn' in await protectionOf(ctx, view, new LedgerCache(ctx));
  });
  t.ok(await isFailing(), "for the check of 'scoutfs release'");
  s.near.onStep = null;
  t.strictSame([await s.once(), s.containers().length, await isFailing()], [[], 1, false]);
  t.match(await release(s, 'a'), { outcome: 'released' });
});

void t.test('an unreadable object stops no verification of the others', async (t) => {
  const names = ['a', 'b', 'c'];
  for (const i of names.keys()) {
    const s = await Scene.start(TWO.replace('/n}', '/n, verify: 1d}') + FOREVER);
    for (const name of names) await s.write(name).then(() => s.once());
    const [part = ''] = partsOf(s.near);
    refuse(s.near, 'get', [s.containers()[i] as string, part]);
    for (const name of names) s.corrupt(s.near, name);
    await runEvery(s, 8 * DAY_MS, 1);
    t.strictSame(names.map((name) => has(s.near, name)), names.map((_, nr) => nr !== i));
    t.equal(partsOf(s.near).filter((key) => key.startsWith(part.slice(0, -3))).length, 2);
    t.strictSame([await s.once(), names.every((name) => has(s.near, name))], [[], true]);
  }
});

void t.test('a target that refuses deletions, or is down, stops no expiry elsewhere', async (t) => {
  for (const [name, fault] of [['near', 'delete'], ['far', 'delete'], ['far', 'down']] as const) {
    const s = await archived(`${TWO}${ON_DEMAND}keep: 1d\n`);
    const [stuck, other] = [s[name], name === 'near' ? s.far : s.near];
    const id = (partsOf(other)[0] as string).slice(0, -3);
    const hasFirst = (target: MemoryTarget): boolean => partsOf(target).some((k) => k.startsWith(id));
    if (fault === 'down') stuck.failing = 'down';
    else refuse(stuck, fault);
    await runEvery(s, 8 * DAY_MS, 2);
    s.mount.unlink('a');
    await runEvery(s, 8 * DAY_MS, 3);
    await s.with((ctx) => ctx.catalogue.maintain({ keepMs: null, verify: true }));
    t.strictSame([s.containers(other), hasFirst(other)], [[], false], `${name}: ${fault}`);
    [stuck.failing, stuck.onStep] = [null, null];
    await runEvery(s, 8 * DAY_MS, 2);
    t.strictSame([s.containers(stuck), hasFirst(stuck)], [[], false], 'it catches up');
  }
});

void t.test('a second copy command notices a container that is gone', async (t) => {
  const s = await archived(ONE + FOREVER);
  s.near.objects.delete(s.containers()[0] as string);
  await s.with((ctx) => FileCommands.run(ctx, (commands) =>
    commands.copy([s.mount.find('a')], (_, reason) => t.fail(reason))));
  t.ok(has(s.near, 'a'));
});

void t.test('a file that needs no copy does not keep the record of a forgotten one', async (t) => {
  const s = await archived(ONE + FOREVER);
  await s.setPolicy(TWO.replace('[near, far]', '[]') + FOREVER);
  await forget(s);
  t.strictSame([await s.once(), s.copied('a')], [[], []]);
});

void t.test('a version whose only copy went bad comes back from its new copy', async (t) => {
  for (const fault of ['missing', 'unreadable']) {
    const s = await Scene.start(ONE.replace('/n}', '/n, verify: 1d}') + FOREVER);
    await s.write('a');
    const atMs = await archive(s);
    if (fault === 'missing') s.near.objects.delete(s.containers()[0] as string);
    else refuse(s.near, 'get', s.containers());
    await runEvery(s, DAY_MS, 2);
    s.mount.unlink('a');
    t.ok(await comesBack(s, 'a', atMs), fault);
  }
});

void t.test('a lost target is not incomplete once it has left the rules', async (t) => {
  const s = await Scene.start(TWO + FOREVER);
  const missing = async (): Promise<unknown> => (await s.status()).targets[0]?.missingCopies;
  s.near.failing = 'down';
  await s.write('a');
  await s.once();
  t.equal(await missing(), 1);
  await s.setPolicy(TO_FAR + FOREVER);
  t.equal(await missing(), 0);
});
