/** The agent with encrypted, compressed and sequential targets, on a simulated cluster. */
import { createHash } from 'node:crypto';
import t from 'tap';
import { parseTableKey } from '../../host/archiver/catalogue/index/table.js';
import { MINUTE_MS } from '../../host/archiver/tuning.js';
import { copiesOn, verifyCopy } from '../../host/archiver/store/verify.js';
import { ContainerCodec } from '../../host/archiver/codec/container_codec.js';
import type { Keyring } from '../../host/archiver/codec/keyring.js';
import { SealedCatalogue } from '../../host/archiver/codec/sealed_catalogue.js';
import type { TargetSpec } from '../../host/archiver/policy/policy.js';
import { Recovery } from '../../host/archiver/restore/recovery.js';
import { checkPolicyChange, readPolicy } from '../../host/archiver/commands/setup.js';
import { StageService } from '../../host/archiver/stage/stage.js';
import { TargetError, UnavailableError, collect } from '../../host/archiver/targets/target.js';
import { problemsOf } from '../../host/cli/archive/status.js';
import { Context } from '../../host/archiver/store/context.js';
import { makeLog } from '../../host/observe/log.js';
import { FILE, line } from './catalogue/crafted.js';
import { memoryScratch } from './catalogue/oracle.js';
import { KEYS, syncCodec } from './codec_rig.js';
import type { StoredObject } from './memory_target.js';
import { Archive } from './restore/archive.js';
import { AT_ONCE, ONE, ON_DEMAND, Scene, bytesOf } from './scene.js';

const [A, B, C] = KEYS;
const keysOf = (...keys: { recipient: string }[]): string =>
  `encrypt: [${keys.map((key) => key.recipient).join(', ')}], identity: /id`;
const only = (settings: string): string => `targets: {near: {folder: /n, ${settings}}}\n`;
const SECRET = only(`compress: gzip, ${keysOf(A, B)}`);
const TAPE = 'targets: {near: {command: /tape, sequential: true}}\n';

const noise = (name: string, length: number): Buffer =>
  createHash('shake256', { outputLength: length }).update(name).digest();

const stage = (s: Scene, names: string[]) => s.with(async (ctx) => {
  const results = await new StageService(ctx).stageFiles(names.map((name) => s.mount.find(name).ino));
  return names.map((name) => results.get(s.mount.find(name).ino)?.outcome);
});

const verify = (s: Scene) => s.with(async (ctx) => {
  const verdicts = [];
  for await (const { id, copy } of copiesOn(ctx, ctx.targets.all, [])) {
    verdicts.push(await verifyCopy(ctx, id, copy));
  }
  const { corrupt, errors } = await ctx.catalogue.maintain({ keepMs: null, verify: true });
  return { verdicts, corrupt, errors: errors.length };
});

t.test('init refuses an identity that does not decrypt', async (t) => {
  await t.rejects(Scene.start(only(keysOf(B, C))), /\/id is the identity of age1\w+, which is not/);
  await t.rejects(Scene.start(SECRET.replace('/id', '/none')), /near: identity \/none: No such/);
});

t.test('identities of other types are skipped, with a warning', async (t) => {
  const others = ['AGE-SECRET-KEY-PQ-1', 'AGE-PLUGIN-YUBIKEY-1'].map((type) => type + 'Q'.repeat(58));
  const s = await Scene.start(SECRET + AT_ONCE);
  s.secrets.set('/id', others.join(`\n${A.identity}\n`));
  await s.write('a');
  t.strictSame([await s.once(), s.offline('a'), await stage(s, ['a'])], [[], ['a'], ['done']]);
  const lines: string[] = [];
  await using ctx = await s.clock.until(
    Context.open({ ...s.effects(), log: makeLog('warn', (_, text) => { lines.push(text); }) }));
  await ctx.targets.get('near').codec?.keys?.identities();
  t.strictSame(lines, [1, 3].map((nr) =>
    `target near: /id:${nr}: this identity is ignored, because only X25519 keys are supported`));
  for (const key of others) t.throws(() => readPolicy(Buffer.from(`# ${key}`), 'p'), /private key/);
});

t.test('a replaced recovery key gets warnings', async (t) => {
  const s = await Scene.start(SECRET);
  const warningsFor = (text: string): Promise<string[]> =>
    s.with(async (ctx) => (await checkPolicyChange(ctx, text, [])).warnings);
  t.match(await warningsFor(only(keysOf(A, C))),
    [`${C.recipient} cannot decrypt the objects`, `${B.recipient} does not revoke it`]);
  t.strictSame(await warningsFor(SECRET), []);
});

t.test('a target keeps its form', async (t) => {
  await t.rejects((await Scene.start(SECRET)).setPolicy(ONE), /was created encrypted/);
  await t.rejects((await Scene.start(ONE)).setPolicy(SECRET), /was created plain/);
  const s = await Scene.start(SECRET);
  const marker = s.near.objects.get('scoutfs-archive.json') as StoredObject;
  marker.bytes = Buffer.from(marker.bytes.toString().replace('"format":2', '"format":1'));
  await t.rejects(s.setPolicy(ONE), /was created encrypted/, 'also if the bucket claims otherwise');
});

t.test('copies are healed between targets with different settings', async (t) => {
  for (const [near, far] of [['', keysOf(A, B)], [keysOf(A, B), 'compress: gzip'],
    ['compress: gzip', ''], [keysOf(A, C), `compress: gzip, ${keysOf(A, B)}`]]) {
    const s = await Scene.start(`targets: {near: {folder: /n, ${near}}, far: {folder: /f, ${far}}}\n`
      + `rules: [{copies: [near, far]}]\n${AT_ONCE}`);
    await s.write('a', 'b');
    await s.once();
    s.far.corrupt(s.containers(s.far)[0] as string, 40);
    t.strictSame((await verify(s)).verdicts.sort(), ['bad', 'good']);
    await s.once();
    for (const key of s.containers(s.near)) s.near.objects.delete(key);
    t.strictSame(s.offline('a', 'b'), ['a', 'b']);
    t.strictSame(await stage(s, ['a', 'b']), ['done', 'done']);
    t.strictSame(await s.read('b'), bytesOf('b'));
  }
});

t.test('without the identity', async (t) => {
  const s = await Scene.start(SECRET + ON_DEMAND);
  await s.write('a');
  await s.once();
  await s.setPolicy(SECRET + AT_ONCE);
  for (const identity of [C.identity, '']) {
    s.secrets.set('/id', identity);
    t.match((await s.once()).join(), /\/id/, 'the run names the identity');
    t.strictSame(s.offline('a'), [], 'nothing is released');
    t.match(problemsOf(await s.status()).join(), /\/id/, 'so does status');
    t.strictSame(await verify(s), { verdicts: ['good'], corrupt: 0, errors: 0 }, 'verify needs no key');
  }
  s.secrets.set('/id', B.identity);
  await s.once();
  t.strictSame(s.offline('a'), ['a'], 'released with the second identity');
  s.secrets.set('/id', C.identity);
  t.strictSame(await stage(s, ['a']), ['retry'], 'a reader waits');
  t.equal((await s.status()).targets[0]?.badCopies, 0, 'no copy is marked bad');
  s.near.corrupt([...s.near.objects.keys()].find((key) => key.startsWith('n/0')) as string, 4200);
  t.equal((await verify(s)).corrupt, 1, 'verify finds a corrupt part');
  s.secrets.set('/id', A.identity);
  t.strictSame(await stage(s, ['a']), ['done']);
});

t.test('a key is replaced', async (t) => {
  const s = await Scene.start(SECRET + AT_ONCE);
  await s.write('old');
  await s.once();
  const next = only(`compress: gzip, ${keysOf(C, B)}`) + AT_ONCE;
  s.secrets.set('/id', C.identity);
  await t.rejects(s.setPolicy(next), /cannot decrypt some objects; add the identity of/);
  s.secrets.set('/id', `${A.identity}\n${C.identity}`);
  await t.rejects(s.setPolicy(next), /add it to trust/, 'a recovery would refuse the old parts');
  await s.setPolicy(next.replace('identity:', `trust: ${A.recipient}, identity:`));
  await s.write('new');
  await s.once();
  const { keys } = (await s.status()).targets[0] ?? {};
  t.strictSame(keys?.problems, []);
  t.strictSame(new Set(keys?.needs), new Set([[A, B], [C, B]].map((set) =>
    ({ recipients: set.map((key) => key.recipient).sort(), containers: 1, catalogue: true }))));
  s.secrets.set('/id', C.identity);
  t.strictSame(await stage(s, ['old', 'new']), ['retry', 'done'], 'only the old file waits');
  t.match(await verify(s), { corrupt: 0, errors: 1 }, 'the old part is unverified, not corrupt');
  await t.rejects(s.with(async (ctx) => {
    await using recovery = await Recovery.open(
      { ...ctx.effects, scratch: memoryScratch, err: () => undefined }, ctx.policy, null);
    await recovery.load();
  }), /cannot read catalogue part 1: .*add the identity of/, 'a recovery names the key');
  s.secrets.set('/id', B.identity);
  t.strictSame(await stage(s, ['old']), ['done']);
});

t.test('status names a key that only parts in the middle of the catalogue need', async (t) => {
  const s = await Scene.start(SECRET + ON_DEMAND);
  s.secrets.set('/id', `${A.identity}\n${C.identity}`);
  let dirCount = 0;
  const writeParts = async (count: number): Promise<void> => {
    for (let i = 0; i < count; i++) {
      s.mount.mkdir(`dir${dirCount++}`);
      await s.once();
    }
  };
  const changeKey = (next: typeof KEYS[number], old: typeof KEYS[number]): Promise<unknown> =>
    s.setPolicy(only(`compress: gzip, ${keysOf(next, B)}, trust: ${old.recipient}`) + ON_DEMAND);
  const headerReads = async (): Promise<number> => {
    let count = 0;
    s.near.onStep = async ({ op, key, phase }) => {
      if (op === 'get' && phase === 'begin' && key.startsWith('n/0')) count++;
    };
    await s.status();
    return count;
  };

  await writeParts(2);
  await changeKey(C, A);
  await writeParts(1);
  await changeKey(A, C);
  await writeParts(8);

  const { keys } = (await s.status()).targets[0] ?? {};
  t.strictSame(new Set(keys?.needs), new Set([[A, B], [C, B]].map((set) =>
    ({ recipients: set.map((key) => key.recipient).sort(), containers: 0, catalogue: true }))));

  s.near.onStep = async ({ op, key }) => {
    if (op === 'get' && key.startsWith('n/0')) throw new TargetError('refused', 'near', 'denied');
  };
  t.match(problemsOf(await s.status()).join(), /keep the old identity \(target near: denied/);
  await s.setPolicy(only(`compress: gzip, ${keysOf(A, B)}, trust: [${C.recipient}, ${B.recipient}]`)
    + ON_DEMAND);
  s.near.onStep = null;

  await changeKey(C, A);
  await writeParts(1);
  const count = await headerReads();
  t.ok(count > 0 && count < 8, `${count} headers show that the old identity is still needed`);
});

t.test('a corrupt byte costs only the files near it', async (t) => {
  const s = await Scene.start(SECRET + AT_ONCE);
  const names = Array.from({ length: 150 }, (_, i) => `f${1000 + i}`);
  for (const name of names) await s.mount.write(name, noise(name, 8000));
  await s.once();
  s.near.corrupt(s.containers()[0] as string, 610_000);
  const outcomes = await stage(s, names);
  const lost = outcomes.filter((outcome) => outcome === 'lost').length;
  // A frame has 27 of these files, and a chunk of age can overlap two frames.
  t.ok(lost > 0 && lost <= 56, `${lost} files are lost`);
  for (const name of names.filter((_, i) => outcomes[i] !== 'lost')) {
    if (!(await s.read(name)).equals(noise(name, 8000))) t.fail(name);
  }
});

t.test('a sequential target reads a batch back after writing it', async (t) => {
  const s = await Scene.start(TAPE + ON_DEMAND);
  await s.mount.write('large', noise('large', 8 * 65_536));
  const steps: string[][] = [];
  s.near.onStep = async ({ op, key, phase }) => {
    if (phase === 'begin' && key.startsWith('c/') && /put|get/.test(op)) steps.push([op, key]);
    await s.clock.sleep(100);
  };
  await s.once();
  const keys = steps.slice(0, 8).map(([, key]) => key);
  t.strictSame(steps, ['put', 'get'].flatMap((op) => keys.map((key) => [op, key])));
  t.strictSame(s.copied('large'), ['large']);

  s.near.corruptPuts = true;
  await s.write('small');
  await s.once().catch(() => undefined);
  t.strictSame(s.copied('small'), [], 'a copy counts only after its read-back');
});

t.test('an agent gathers files for a sequential target', async (t) => {
  const s = await Scene.start(TAPE + ON_DEMAND);
  s.agent();
  const names = ['a', 'b', 'c', 'd', 'e'];
  for (const name of names) {
    await s.write(name);
    s.cluster.commitAll();
    await s.clock.until(s.clock.sleep(MINUTE_MS));
  }
  await s.clock.until(s.clock.sleep(7 * MINUTE_MS));
  t.strictSame(s.copied(...names), names);
  t.equal(s.containers().length, 1);
});

t.test('recalls follow the position on tape, not the age of the containers', async (t) => {
  const s = await Scene.start(TAPE + AT_ONCE);
  const names = ['a', 'b', 'c', 'd', 'e', 'f'];
  for (const name of names) {
    await s.write(name);
    await s.once();
  }
  const order = [5, 2, 4, 0, 3, 1].map((i) => s.containers().sort()[i]);
  s.near.locate = async (key) => `A00001 ${order.indexOf(key)}`;
  const reads: string[] = [];
  s.near.onStep = ({ op, key, phase }) => {
    if (op === 'get' && phase === 'begin' && key.startsWith('c/')) reads.push(key);
  };
  await stage(s, names);
  t.strictSame(reads, order);
});

t.test('only the readers of an absent cartridge wait', async (t) => {
  const s = await Scene.start(TAPE + AT_ONCE);
  for (const name of ['a', 'b']) {
    await s.write(name);
    await s.once();
  }
  const [absent] = s.containers();
  s.near.onStep = ({ op, key }) => {
    if (op === 'get' && key === absent) throw new UnavailableError('near', 'insert A00001');
  };
  s.agent();
  const waiting = s.mount.read('a');
  await s.clock.until(s.clock.sleep(MINUTE_MS));
  t.strictSame(await s.read('b'), bytesOf('b'));
  t.strictSame(problemsOf(await s.status()), ['target near: insert A00001']);
  s.near.onStep = null;
  t.strictSame(await s.clock.until(waiting, 10 * MINUTE_MS), bytesOf('a'));
});

t.test('verify finds a part that a stranger has sealed', async (t) => {
  const s = await Scene.start(SECRET + ON_DEMAND);
  await s.write('a');
  await s.once();
  await s.with(async (ctx) => {
    const [spec] = readPolicy(Buffer.from(only(keysOf(A, B, C))), 'p').policy.targets;
    const { keys } = new ContainerCodec(spec as TargetSpec,
      { io: syncCodec(new Map([['/id', C.identity]])), random: ctx.random }, ctx.clock);
    const key = (await ctx.catalogue.list()).parts[0]?.replicas[0]?.key as string;
    await new SealedCatalogue(s.near, keys as Keyring, ctx.archive.id, ctx.random).io
      .put(key, [await collect(ctx.targets.get('near').io.get(key))]);
  });
  t.equal((await verify(s)).corrupt, 1);
});

t.test('a part for other keys is replaced from another target', async (t) => {
  const policy = (keys: string): string =>
    `targets: {near: {folder: /n, ${keys}}, far: {folder: /f}}\n${ON_DEMAND}`;
  const s = await Scene.start(policy(keysOf(A, B)));
  await s.write('a');
  await s.once();
  s.secrets.set('/id', `${A.identity}\n${C.identity}`);
  await s.setPolicy(policy(`${keysOf(C, B)}, trust: ${A.recipient}`));
  s.secrets.set('/id', C.identity);
  t.match(await verify(s), { corrupt: 0, errors: 1 });
  t.match(await verify(s), { corrupt: 0, errors: 0 });
});

t.test('a hung disk or tape does not hold up the other', async (t) => {
  for (const [name, op] of [['near', 'put'], ['far', 'get']] as const) {
    const s = await Scene.start('targets: {near: {folder: /n}, far: {command: /t, sequential: on}}\n'
      + `rules: [{copies: [near, far]}]\n${ON_DEMAND}`);
    s[name].onStep = (step) => (step.op === op && step.key.startsWith('c/')
      && step.phase === (op === 'put' ? 'done' : 'begin') ? new Promise(() => undefined) : undefined);
    s.agent();
    await s.write('a');
    s.cluster.commitAll();
    await s.clock.until(s.clock.sleep(25 * MINUTE_MS), 30 * MINUTE_MS);
    t.strictSame(s.copied('a'), ['a'], `${name} hangs in ${op}`);
  }
});

t.test('objects with different bytes never share a key', async (t) => {
  const s = await Scene.start(`targets: {near: {folder: /n, ${keysOf(A, B)}}, far: {folder: /f, ${
    keysOf(A, B)}}}\nrules: [{copies: [near, far]}]\n${ON_DEMAND}`);
  await s.write('a');
  await s.once();
  t.equal(new Set([...s.containers(s.near), ...s.containers(s.far)]).size, 2);
});

t.test('the name of an index table does not follow from its contents', async (t) => {
  const a = new Archive(t);
  a.part([line(11, FILE, [[1, 'f']])], { base: 1 });
  const hashes = new Set<string | undefined>();
  for (let i = 0; i < 2; i++) {
    await a.index();
    hashes.add(parseTableKey(a.tables()[0] as string)?.hash);
    for (const target of [a.near, a.far]) a.tables(target).forEach((key) => target.objects.delete(key));
  }
  t.equal(hashes.size, 2);
  await Promise.all([a.index(), a.index()]);
  await Promise.all([a.index(), a.index()]);
  t.equal(a.tables().length, 1, 'concurrent keepers agree on one table');
});
