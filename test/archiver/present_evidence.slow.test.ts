/**
 * No release, and no success, rests on a catalogue or a copy that the targets have not shown.
 */
import t from 'tap';
import { copyNamed } from '../../host/archiver/agent/copy_named.js';
import { releaseNow } from '../../host/archiver/agent/release_now.js';
import { parsePartKey } from '../../host/archiver/catalogue/part.js';
import { StateFiles } from '../../host/archiver/catalogue/state.js';
import { whyNoObject } from '../../host/archiver/commands/release_check.js';
import { Healer } from '../../host/archiver/keeper/heal.js';
import { StageService } from '../../host/archiver/stage/stage.js';
import { STATE } from '../../host/archiver/state/keys.js';
import { Context } from '../../host/archiver/store/context.js';
import type { FileView } from '../../host/archiver/store/inspect.js';
import { inspect } from '../../host/archiver/store/inspect.js';
import { verifyCatalogue, verifyCopies } from '../../host/archiver/store/verify.js';
import { TargetError } from '../../host/archiver/targets/target.js';
import { MINUTE_MS, SECOND_MS } from '../../host/archiver/tuning.js';
import type { Inode } from '../../host/archiver/volume/volume.js';
import { problemsOf } from '../../host/cli/archive/status.js';
import type { MemoryTarget } from './memory_target.js';
import { AT_ONCE, ONE, ON_DEMAND, Scene, TWO, bytesOf } from './scene.js';

const moved = (policy: string): string => policy.replace('/n', '/new');
const problems = async (s: Scene): Promise<string> => problemsOf(await s.status()).join('\n');
const isPart = (key: string): boolean => parsePartKey(key) !== null;

async function copied(policy: string, bytes = 5000): Promise<Scene> {
  const s = await Scene.start(policy + ON_DEMAND);
  await s.mount.write('a', bytesOf('a', bytes));
  await s.once();
  return s;
}

/** @returns a function that copies the intact parts again */
function corruptParts(target: MemoryTarget): () => void {
  const intact = [...target.frozen().objects].filter(([key]) => isPart(key));
  for (const [key] of intact) target.corrupt(key, 60);
  return () => {
    for (const [key, object] of intact) target.objects.set(key, object);
  };
}

function failOn(target: MemoryTarget, fails: (op: string, key: string) => boolean): void {
  target.onStep = ({ op, key }) => {
    if (fails(op, key)) throw new TargetError('down', target.name, 'injected');
  };
}

function denyReads(target: MemoryTarget, isDenied: (key: string) => boolean): void {
  target.onStep = ({ op, key }) => {
    if (op === 'get' && isDenied(key)) throw new TargetError('refused', target.name, 'denied');
  };
}

/** `archive release a`. @returns why it stays */
async function release(s: Scene): Promise<string> {
  let reason = '';
  await s.with((ctx) => releaseNow(ctx, new StageService(ctx), [s.mount.find('a')], (_, result) => {
    if ('reason' in result) ({ reason } = result);
  }));
  return reason;
}

/** `archive copy a`. @returns why it fails */
async function copy(s: Scene): Promise<string> {
  let reason = '';
  await s.with((ctx) => copyNamed(ctx, new Healer(ctx, new StageService(ctx)), [s.mount.find('a')],
    (_, why) => { reason = why; }));
  return reason;
}

/** The check of `scoutfs release`. @returns why it refuses */
function guard(s: Scene, path = 'a'): Promise<string | null> {
  return s.with(async (ctx) => {
    await using file = await ctx.volume.openPath(path) as Inode;
    const view = await inspect(ctx, file) as FileView;
    return await whyNoObject(ctx, file, view, { offset: 0, length: Infinity });
  }, undefined, 'probe').catch(String);
}

for (const bytes of [5000, 150_000]) {
  void t.test(`a moved catalogue is read before a release of ${bytes} bytes`, async (t) => {
    const s = await copied(ONE, bytes);
    await s.setPolicy(moved(ONE) + ON_DEMAND);
    await s.with((ctx) => verifyCopies(ctx, ctx.targets.all, [], () => undefined));
    t.match(await problems(s), /near has moved.* catalogue .*not been read: keep the old storage/);
    t.match([await release(s), await guard(s)], [/catalogue.*verify/, /catalogue.*verify/]);
    t.strictSame(s.offline('a'), []);

    await s.with((ctx) => verifyCatalogue(ctx));
    t.strictSame([await problems(s), await release(s), s.offline('a')], ['', '', ['a']]);
  });
}

void t.test('corrupt parts at a new location are reported until they are intact', async (t) => {
  const s = await copied(ONE);
  await s.setPolicy(moved(ONE) + ON_DEMAND);
  const copyAgain = corruptParts(s.near);
  await release(s);
  t.strictSame(s.offline('a'), []);

  t.match(await s.once(), [/catalogue part is lost on all targets/]);
  await s.once();
  t.match(await problems(s), /near has moved.* corrupt: keep the old storage, copy .* again/);
  t.equal(await release(s), '', 'the new base is enough');

  copyAgain();
  await s.with((ctx) => verifyCatalogue(ctx));
  t.equal(await problems(s), '');
});

void t.test('another target repairs the corrupt parts at a new location', async (t) => {
  const s = await copied(TWO);
  await s.setPolicy(moved(TWO) + ON_DEMAND);
  corruptParts(s.near);
  t.strictSame([await s.once(), await problems(s)], [[], '']);
});

void t.test('an agent reads a moved catalogue as soon as it can', async (t) => {
  const s = await copied(ONE);
  await s.setPolicy(moved(ONE) + AT_ONCE);
  failOn(s.near, (op) => op === 'get');
  s.agent();
  await s.clock.advance(5 * MINUTE_MS);
  t.match([await problems(s), s.offline('a').length], [/catalogue .*not been read/, 0]);

  failOn(s.near, () => false);
  await s.clock.advance(30 * MINUTE_MS);
  t.strictSame(s.offline('a'), ['a']);
});

void t.test('an unreadable part before the current base blocks no release', async (t) => {
  for (const fault of ['denied', 'corrupt']) {
    const policy = TWO.replace('[near, far]', '[near]');
    const s = await copied(policy);
    const old = [...s.near.objects.keys()].filter(isPart);
    await s.with(async (ctx) => {
      await using files = await StateFiles.open(ctx.volume);
      await files.update(({ next }) => ({ tally: null, scan: { from: next, ino: 1 } }));
    });
    await s.once();
    await s.setPolicy(moved(policy) + ON_DEMAND);
    failOn(s.far, () => true);
    if (fault === 'corrupt') for (const key of old) s.near.corrupt(key, 60);
    else denyReads(s.near, (key) => old.includes(key));

    await s.with((ctx) => verifyCatalogue(ctx));
    t.match(await problems(s), /near has moved.* unreadable or corrupt/, fault);
    t.strictSame([await release(s), s.offline('a')], ['', ['a']], fault);
  }
});

void t.test('an agent backs off from a moved catalogue, and repeats no audit', async (t) => {
  const s = await copied(ONE);
  await s.setPolicy(moved(ONE) + ON_DEMAND);
  const [first] = [...s.near.objects.keys()].filter(isPart);
  let reads = 0;
  denyReads(s.near, (key) => key === first && ++reads > 0);
  s.agent();
  await s.clock.advance(70 * MINUTE_MS);
  const auditMs = async (): Promise<unknown> =>
    (await s.with((ctx) => ctx.state.get(STATE.audit)))?.at;
  const before = await auditMs();
  reads = 0;
  await s.clock.advance(40 * MINUTE_MS);
  t.match(await problems(s), /catalogue .*not been read/);
  t.strictSame([reads, await auditMs()], [0, before]);
});

void t.test('copy waits for a slow target that already has the file', async (t) => {
  for (const [slowOp, bytes] of [['list', 5000], ['list', 0], ['stat', 5000]] as const) {
    const s = await copied(TWO, bytes);
    s.far.onStep = ({ op }) => (op === slowOp ? s.clock.sleep(15 * SECOND_MS) : undefined);
    t.equal(await copy(s), '', `${slowOp}, ${bytes} bytes`);
  }
});

void t.test('a move and its reversal are read too', async (t) => {
  const s = await copied(ONE);
  await s.setPolicy(moved(ONE) + ON_DEMAND);
  await s.setPolicy(ONE + ON_DEMAND);
  t.strictSame([await s.once(), await problems(s)], [[], '']);
});

void t.test('a read of the catalogue at the former location does not count', async (t) => {
  const s = await copied(ONE);
  await using ctx = await s.clock.until(Context.open(s.effects()));
  await s.setPolicy(moved(ONE) + ON_DEMAND);
  await s.clock.until(verifyCatalogue(ctx));
  t.match(await problems(s), /catalogue .*not been read/);
});

void t.test('a waiting writer does not wait for the read of a moved catalogue', async (t) => {
  const s = await copied(ONE, 400_000);
  await s.setPolicy(moved(ONE) + ON_DEMAND);
  const old = [...s.near.objects.keys()].filter(isPart);
  s.near.onStep = ({ op, key }) =>
    (op === 'get' && old.includes(key) ? s.clock.sleep(600 * MINUTE_MS) : undefined);
  s.cluster.capacityBytes = 512 * 1024;
  s.cluster.writersWait = true;
  s.agent();
  await s.clock.advance(MINUTE_MS);
  await s.clock.until(s.mount.write('new', bytesOf('new', 200_000)), 10 * MINUTE_MS);
  t.strictSame(s.offline('a'), ['a']);
});

void t.test('the low-level release refuses on a volume that is not the owner', async (t) => {
  const s = await copied(ONE);
  const clone = s.cluster.clone().mount();
  await clone.write('b', bytesOf('b'));
  await s.once(clone.volume());
  t.match(await guard(s), /another volume/);

  t.match(await s.once(), [/another volume/]);
  const once = await s.with((ctx) => ctx.state.get(STATE.once));
  t.strictSame(once?.errors, {}, 'status would repeat these after a takeover');
});

void t.test('the low-level release refuses a file without a complete line', async (t) => {
  for (const flawed of ['dir', 'dir/b']) {
    const s = await copied(ONE);
    s.mount.mkdir('dir');
    await s.write('dir/b');
    for (let nr = 0; nr < 400; nr++) {
      s.mount.find(flawed).xattrs.set(`user.${nr}`, Buffer.alloc(60_000));
    }
    await s.once();
    t.match(await guard(s, 'dir/b'), /catalogue cannot store/, flawed);
    t.equal(await guard(s), null);
  }
});

void t.test('the low-level release needs one copy, and no current catalogue', async (t) => {
  const s = await copied(TWO);
  await s.with((ctx) => verifyCopies(ctx, ctx.targets.all, [], () => undefined));
  for (const key of s.containers(s.far)) s.far.objects.delete(key);
  t.equal(await guard(s), null);

  failOn(s.far, () => true);
  await s.write('b');
  await s.once();
  t.equal(await guard(s, 'b'), null);
});

void t.test('copy fails unless every target of the rule shows its copy', async (t) => {
  for (const [policy, bytes] of [[ONE, 5000], [TWO, 5000], [ONE, 0]] as const) {
    const s = await copied(policy, bytes);
    t.equal(await copy(s), '');
    failOn(s.near, () => true);
    t.match(await copy(s), /near/, `${bytes} bytes`);
  }

  const s = await copied(TWO);
  failOn(s.far, (_, key) => key.startsWith('c/'));
  t.match(await copy(s), /far/, 'the target lists its catalogue');
  await s.setPolicy(TWO.replace('[near, far]', '[near]') + ON_DEMAND);
  t.equal(await copy(s), '', 'the rule does not name the target');
});
