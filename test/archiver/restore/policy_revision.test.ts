/**
 * The revisions of policies: which of kit and volume `adopt` uses, and how the targets show that a
 * kit or a policy file is outdated. The oracle is prepare.md.
 */
import t from 'tap';
import { adoptVolume } from '../../../host/admin/operations/adopt.js';
import { policyOfKit } from '../../../host/admin/operations/host.js';
import { ACCEPT_OLD_POLICY } from '../../../host/admin/operations/old_policy.js';
import { rebuildVolume } from '../../../host/admin/operations/rebuild.js';
import { takeOverVolume } from '../../../host/admin/operations/takeover.js';
import { checkPolicyChange, forgetTarget, readPolicy, storePolicy }
  from '../../../host/archiver/commands/setup.js';
import { recordOwner } from '../../../host/archiver/keeper/owner_renewal.js';
import { applyGivenPolicy } from '../../../host/archiver/recovery/adopt_policy.js';
import { rebuild } from '../../../host/archiver/recovery/rebuild.js';
import { Recovery } from '../../../host/archiver/restore/recovery.js';
import { restore } from '../../../host/archiver/restore/restore.js';
import { SPARE_DIR, STATE_FILE } from '../../../host/archiver/volume/state_paths.js';
import { ARC } from '../../../host/observe/archive/stored.js';
import { memoryScratch } from '../catalogue/oracle.js';
import { KEYS } from '../codec_rig.js';
import { ONE, ON_DEMAND, Scene, TWO } from '../scene.js';
import type { SimMount } from '../sim_cluster.js';
import { SimCluster } from '../sim_cluster.js';
import { listenersOf } from '../sim_host.js';
import { loadDump, simFileSystem, simRoot } from '../sim_tree.js';
import { adoptIn, archive, discard, operation, put, takeover, textsOf, treeOf } from './site.js';

const NEAR = ONE + ON_DEMAND;
const BOTH = TWO + ON_DEMAND;
const FAR = `targets: {far: {folder: /f}}\n${ON_DEMAND}`;
const FOREVER = 'keep: forever\n';

/** Without a revision, it is a policy file or a kit of release 0.4.0. */
interface Kit {
  text: string;
  revision?: number;
}

interface Result {
  status: number;
  log: string;
}

const policyOf = ({ text }: Kit) => readPolicy(Buffer.from(text), 'kit');

async function kitOf(s: Scene, mount = s.mount): Promise<Required<Kit>> {
  const { text, revision } = await s.with(({ state }) => state.policy(), mount.volume());
  return { text, revision };
}

async function started(text: string): Promise<Scene> {
  const s = await Scene.start(text);
  await put(s.mount, { old: 'o' });
  await archive(s);
  return s;
}

function dumpOf(s: Scene): SimMount {
  s.cluster.commitAll();
  return loadDump(s.cluster.clone(), { offline: true }).mount();
}

async function change(s: Scene, text: string): Promise<void> {
  await s.setPolicy(text);
  await put(s.mount, { new: 'n' });
  await archive(s);
}

/** Replaces `near` with `far`, as the manual says. */
async function retireNear(s: Scene): Promise<void> {
  await s.setPolicy(BOTH.replace('[near, far]', '[far]'));
  await archive(s);
  await s.with((ctx) => forgetTarget(ctx, 'near'));
  await change(s, FAR);
}

async function withKit(s: Scene, kit: Kit, run: (r: Recovery) => Promise<{ status: number }>,
  atMs?: number): Promise<Result> {
  let log = '';
  const effects =
    { ...s.effects(), scratch: memoryScratch, err: (line: string) => { log += `${line}\n`; } };
  await using recovery = await s.clock.until(
    Recovery.open(effects, policyOf(kit).policy, null, { revision: kit.revision, atMs }));
  const { status } = await s.clock.until(run(recovery));
  return { status, log };
}

async function rebuildFrom(s: Scene, kit: Kit): Promise<Result & { mount: SimMount }> {
  const mount = new SimCluster(s.clock, 2n).mount();
  const volume = mount.volume();
  const result = await withKit(s, kit, (r) => rebuild(r, volume, kit.text, simRoot(volume)));
  return { ...result, mount };
}

function restoreFrom(s: Scene, kit: Kit, atMs?: number): Promise<Result> {
  const fileSystem = simFileSystem(new SimCluster(s.clock, 3n).mount().volume());
  const sources = [{ shown: '/', names: [], existing: 0 }];
  return withKit(s, kit, (recovery) => restore(recovery,
    { sources, isList: false, to: 'to', overwrite: false, mount: null, fileSystem }), atMs);
}

/** The first step of `adopt KIT`. @returns the policy that the volume then has */
async function give(s: Scene, mount: SimMount, kit: Kit): Promise<string> {
  const effects = { ...s.effects(mount.volume()), scratch: memoryScratch, err: () => undefined };
  const file = policyOf(kit);
  await s.clock.until(applyGivenPolicy(effects, {
    ...file,
    archiveId: null,
    revision: kit.revision,
    matches: (other) => other === kit.text,
    checkHost: () => Promise.resolve(),
    installKeys: () => undefined,
    openTargets: (id) => Recovery.open(effects, file.policy, id, { revision: kit.revision }),
    publishing: (store) => store(),
  }, { allowGaps: false, rollForward: true }));
  return (await kitOf(s, mount)).text;
}

/** Stores a policy and rewrites the owner records, as release 0.4.0 does. */
function dropRevisions(s: Scene, text: string): void {
  for (const path of [STATE_FILE, SPARE_DIR]) {
    s.mount.find(path).xattrs.set(`${ARC}policy`, Buffer.from(JSON.stringify({ text })));
  }
  for (const { objects } of [s.near, s.far]) {
    for (const [key, object] of [...objects].filter(([name]) => name.startsWith('n/owner.'))) {
      objects.delete(key);
      objects.set([...key.split('.').slice(0, 10), '00000000'].join('.'), object);
    }
  }
}

function encrypted(nr: 0 | 2, more = ''): string {
  const recipients = `${KEYS[nr].recipient}, ${KEYS[1].recipient}`;
  return `targets: {near: {folder: /n, identity: /id, encrypt: [${recipients}]${more}}}\n${
    ON_DEMAND}`;
}

async function rotateKey(s: Scene): Promise<void> {
  s.secrets.set('/id', `${KEYS[0].identity}\n${KEYS[2].identity}`);
  await change(s, encrypted(2, `, trust: [${KEYS[0].recipient}]`));
}

for (const form of ['kit', 'policy file']) {
  void t.test(`adopt uses the keys of a later ${form}`, async (t) => {
    const s = await started(encrypted(0));
    const dump = dumpOf(s);
    await rotateKey(s);
    const kit = await kitOf(s);

    t.equal(await give(s, dump, form === 'kit' ? kit : { text: kit.text }), kit.text);
    t.equal((await adoptIn(s, dump, { rollForward: true })).status, 0);
    t.strictSame(textsOf(await treeOf(s, dump)), { old: 'o', new: 'n' });
    t.strictSame(await kitOf(s, dump), kit, 'the kit stays up to date');
  });
}

const fileOf = (kit: Kit) => policyOfKit({ ...policyOf(kit), ...kit, archiveId: null, createdMs: 0,
  files: [], spare: [] });

for (const what of ['key', 'keep']) {
  void t.test(`no step revives a withdrawn ${what} unasked`, async (t) => {
    const s = await started(encrypted(0));
    const [oldKit, dump] = [await kitOf(s), dumpOf(s)];
    await change(s, what === 'keep' ? encrypted(0) + FOREVER
      : encrypted(0).replace(KEYS[1].recipient, KEYS[2].recipient));
    const rebuildWith = (kit: Kit, o = {}): Promise<unknown> => operation(s,
      new SimCluster(s.clock, 2n).mount().volume(), {}, (h) => rebuildVolume(h, fileOf(kit), o));
    const options = { rollForward: true, allowGaps: false, force: true };
    const adoptWith = (kit: Kit | null): Promise<unknown> => operation(s, dump.volume(), {},
      (h) => adoptVolume(h, kit && fileOf(kit), options, listenersOf()));
    const takeOver = (): Promise<unknown> =>
      operation(s, dump.volume(), {}, (h) => takeOverVolume(h, options, listenersOf()));

    const keys = [...s.near.objects.keys()];
    const refusal = /outdated policy.*newest recovery kit.*--old-policy/;
    await t.rejects(rebuildWith(oldKit), refusal);
    await t.rejects(rebuildWith({ text: oldKit.text }), refusal, 'a kit of release 0.4.0');
    await t.rejects(adoptWith(oldKit), refusal);
    await t.rejects(adoptWith(null), refusal);
    await t.rejects(takeOver(), refusal);
    await t.resolves(rebuildWith(oldKit, { drill: true }));
    await t.resolves(rebuildWith(oldKit, ACCEPT_OLD_POLICY));
    t.strictSame([...s.near.objects.keys()], keys);

    const kit = await kitOf(s);
    await adoptWith(kit);
    await t.resolves(adoptWith(oldKit), 'the volume has the newer policy');
    await takeOver();
    t.strictSame(await kitOf(s, dump), kit);
  });
}

void t.test("the newest kit applies before a takeover from another volume's lease", async (t) => {
  const s = await started(NEAR);
  const dump = dumpOf(s);
  await change(s, NEAR + FOREVER);
  const kit = await kitOf(s);
  const { mount } = await rebuildFrom(s, kit);
  await takeover(s, mount.volume());
  await s.with((ctx) => recordOwner(ctx, 'shared'), mount.volume());

  const options = { rollForward: true, allowGaps: false, isOriginalGone: true };
  await t.rejects(operation(s, dump.volume(), {},
    (host) => adoptVolume(host, fileOf(kit), options, listenersOf())), /has a lease/);
  await takeover(s, dump.volume(), true);
  t.strictSame(await kitOf(s, dump), kit);
});

void t.test('the higher revision wins, in any order of commands', async (t) => {
  const s = await started(NEAR);
  const oldKit = await kitOf(s);
  const oldDump = dumpOf(s);
  await change(s, NEAR + FOREVER);
  const kit = await kitOf(s);
  t.equal(await give(s, dumpOf(s), oldKit), kit.text);

  t.equal((await adoptIn(s, oldDump)).status, 0, 'a different keep hides no file');
  t.equal(await give(s, oldDump, kit), kit.text);
  t.equal(await give(s, oldDump, oldKit), kit.text);
});

void t.test('adopt uses a kit from which a lost target was removed', async (t) => {
  const s = await started(BOTH);
  const kit = await kitOf(s);
  const dump = dumpOf(s);
  await put(s.mount, { new: 'n' });
  await archive(s);
  s.near.failing = 'down';

  t.equal(await give(s, dump, { ...kit, text: FAR }), FAR);
  t.equal((await adoptIn(s, dump, { rollForward: true })).status, 0);
  t.strictSame(textsOf(await treeOf(s, dump)), { old: 'o', new: 'n' });
  t.ok((await kitOf(s, dump)).revision > kit.revision);
});

void t.test('a higher revision does not hide the parts on a target of the kit', async (t) => {
  const s = await started(NEAR);
  const dump = dumpOf(s);
  await retireNear(s);
  const kit = await kitOf(s);
  const text = NEAR + FOREVER;
  dump.find(STATE_FILE).xattrs
    .set(`${ARC}policy`, Buffer.from(JSON.stringify({ text, revision: kit.revision + 1 })));

  await t.rejects(give(s, dump, kit), /target far of the given policy has catalogue parts/);
});

void t.test('a retired target gives no stale tree with status 0', async (t) => {
  const s = await started(NEAR);
  const kit = await kitOf(s);
  const dump = dumpOf(s);
  const atMs = await archive(s);
  await retireNear(s);

  for (const old of [kit, { text: kit.text }]) {
    t.match(await rebuildFrom(s, old), { status: 1, log: /near was retired/ });
    t.match(await restoreFrom(s, old), { status: 1, log: /near was retired/ });
  }
  t.match(await restoreFrom(s, kit, atMs), { status: 0 }, 'it has all of that time');
  t.strictSame(await restoreFrom(s, { text: BOTH }), { status: 0, log: '' });
  t.strictSame(await restoreFrom(s, await kitOf(s)), { status: 0, log: '' });

  const keys = [...s.near.objects.keys()];
  await t.rejects(adoptIn(s, dump, { rollForward: true }), /has left target near.*newest/);
  await t.rejects(takeover(s, dump.volume()), /has left target near/);
  t.strictSame([...s.near.objects.keys()], keys);

  await s.with(async (ctx) => {
    const { permit } = await checkPolicyChange(ctx, ctx.policyText, []);
    await storePolicy(ctx, permit, []);
  }, dump.volume());
  await takeover(s, dump.volume());
  await archive(s, dump);
  await discard(s, dump);
  t.strictSame(await restoreFrom(s, await kitOf(s, dump)), { status: 0, log: '' });
});

void t.test('a retired target can be added again', async (t) => {
  const s = await started(NEAR);
  await retireNear(s);
  await s.setPolicy(BOTH);
  t.match(await restoreFrom(s, { text: NEAR }), { status: 1 });

  await archive(s);
  await archive(s);
  const { mount, ...result } = await rebuildFrom(s, { text: NEAR });
  t.strictSame(result, { status: 0, log: '' });
  t.strictSame(textsOf(await treeOf(s, mount)), { old: 'o', new: 'n' });
});

void t.test('a new address of the same storage does not retire it', async (t) => {
  const s = await started(NEAR);
  await s.setPolicy(NEAR.replace('/n', '/alias'));
  t.strictSame(await restoreFrom(s, await kitOf(s)), { status: 0, log: '' });
});

void t.test('a rebuilt volume that is not the recorded owner retires no target', async (t) => {
  const s = await started(BOTH);
  const { mount } = await rebuildFrom(s, await kitOf(s));
  const keys = (): string[] => [...s.near.objects.keys(), ...s.far.objects.keys()];
  const ownerKeys = (): string[] => keys().filter((key) => key.startsWith('n/owner.'));
  const before = ownerKeys();

  await s.setPolicy(FAR, true, mount.volume());
  t.strictSame(ownerKeys(), before);
});

void t.test('an outdated kit fails only if it can lack a target', async (t) => {
  const s = await started(NEAR);
  const first = await kitOf(s);
  await change(s, NEAR + FOREVER);
  t.match(await rebuildFrom(s, first), { status: 0, log: /outdated/ });

  await change(s, BOTH);
  const second = await kitOf(s);
  t.match(await rebuildFrom(s, first), { status: 1, log: /outdated/ });
  t.match(await restoreFrom(s, { ...second, text: NEAR }), { status: 0 }, 'an edited kit');

  await retireNear(s);
  t.match(await rebuildFrom(s, second), { status: 0, log: /outdated/ });
});

void t.test('a recovered volume reuses no revision, even with a clock in the past', async (t) => {
  const s = await started(BOTH);
  const dump = dumpOf(s);
  const revision = 9e11;
  s.mount.find(STATE_FILE).xattrs
    .set(`${ARC}policy`, Buffer.from(JSON.stringify({ text: BOTH + FOREVER, revision })));
  await archive(s);
  const kit = await kitOf(s);

  t.strictSame(await kitOf(s, (await rebuildFrom(s, kit)).mount), kit);
  const edited = await rebuildFrom(s, { revision, text: FAR });
  t.ok((await kitOf(s, edited.mount)).revision > revision);

  await adoptIn(s, dump);
  await s.setPolicy(`${BOTH}keep: 99d\n`, false, dump.volume());
  t.ok((await kitOf(s, dump)).revision > revision);
});

void t.test('an old kit does not replace a policy that release 0.4.0 has stored', async (t) => {
  const s = await started(NEAR);
  for (const days of [31, 32, 33]) await change(s, `${NEAR}keep: ${days}d\n`);
  const kit = await kitOf(s);
  dropRevisions(s, NEAR + FOREVER);
  t.equal(await give(s, dumpOf(s), kit), NEAR + FOREVER);

  await change(s, `${NEAR}keep: 99d\n`);
  t.equal(await give(s, dumpOf(s), kit), `${NEAR}keep: 99d\n`);
});

for (const form of ['policy file', 'kit of release 0.4.0']) {
  void t.test(`adopt follows the archive to the new target of a ${form}`, async (t) => {
    const s = await started(NEAR);
    if (form !== 'policy file') dropRevisions(s, NEAR);
    const dump = dumpOf(s);
    const frozen = new Map(s.near.objects);
    await retireNear(s);
    if (form !== 'policy file') dropRevisions(s, FAR);
    // The old target shows nothing of its retirement.
    s.near.objects.clear();
    for (const [key, object] of frozen) s.near.objects.set(key, object);

    t.equal(await give(s, dump, { text: FAR }), FAR);
    t.equal((await adoptIn(s, dump, { rollForward: true })).status, 0);
    t.equal(await give(s, dump, { text: NEAR }), FAR);
    t.strictSame(textsOf(await treeOf(s, dump)), { old: 'o', new: 'n' });
  });
}

for (const what of ['keep', 'key']) {
  void t.test(`without revisions, a different ${what} needs an explicit choice`, async (t) => {
    const s = await started(encrypted(0));
    dropRevisions(s, encrypted(0));
    const dump = dumpOf(s);
    await (what === 'key' ? rotateKey(s) : change(s, encrypted(0) + FOREVER));
    const { text } = await kitOf(s);
    dropRevisions(s, text);

    await t.rejects(give(s, dump, { text }), /which of them is newer.*scoutfs archive policy FILE/);
    await s.setPolicy(text, false, dump.volume());
    t.equal(await give(s, dump, { text }), text);
    t.equal((await adoptIn(s, dump, { rollForward: true })).status, 0);
    t.strictSame(textsOf(await treeOf(s, dump)), { old: 'o', new: 'n' });
  });
}
