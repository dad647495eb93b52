/** A policy needs a permit, and a change whose losses cannot be determined gets none. */
import t from 'tap';
import { checkPolicyChange, forgetTarget, storePolicy }
  from '../../host/archiver/commands/setup.js';
import { parsePolicy } from '../../host/archiver/policy/parser.js';
import { permitWithoutChange } from '../../host/archiver/policy/permit.js';
import { STATE } from '../../host/archiver/state/keys.js';
import { DEAD } from '../../host/archiver/state/ledger.js';
import { TargetError } from '../../host/archiver/targets/target.js';
import { KEYS } from './codec_rig.js';
import type { MemoryTarget } from './memory_target.js';
import { AT_ONCE, ONE, ON_DEMAND, Scene, TWO, bytesOf } from './scene.js';
import { adopt, archived, corruptBlock, firstLedger, stage } from './scene_steps.js';

const ONLY_FAR = 'targets: {far: {folder: /f}}\n';

void t.test('of two changes that each remove the other copy, only one is stored', async (t) => {
  const s = await archived(TWO + AT_ONCE);
  const { permit } = await s.with((ctx) => checkPolicyChange(ctx, ONLY_FAR, []));
  await s.setPolicy(ONE);
  await t.rejects(s.with((ctx) => storePolicy(ctx, permit, [])), /stored a different policy/);
  t.equal(await s.with(({ state }) => state.policyText()), ONE);
});

void t.test('an outdated permit claims no target', async (t) => {
  const s = await Scene.start(ONE);
  const added = parsePolicy(Buffer.from(ONLY_FAR), 'policy').targets;
  const { permit } = await s.with((ctx) => checkPolicyChange(ctx, TWO, added));
  await s.setPolicy(ONE + ON_DEMAND);
  await t.rejects(s.with((ctx) => storePolicy(ctx, permit, added)), /stored a different policy/);
  t.equal(s.far.objects.size, 0);
});

void t.test('forget refuses if the other copy has left the policy meanwhile', async (t) => {
  const s = await archived(TWO + AT_ONCE);
  await s.setPolicy(TWO.replace('[near, far]', '[far]'));
  await t.rejects(s.with(async (ctx) => {
    await storePolicy(ctx, (await checkPolicyChange(ctx, ONE, [])).permit, []);
    await forgetTarget(ctx, 'near');
  }), /stored a different policy/);
});

void t.test('no call replaces a policy without a survey', async (t) => {
  const s = await Scene.start(TWO);
  const permit = permitWithoutChange(ONE);
  await t.rejects(s.with(({ state }) => state.setPolicy(permit)), /different policy/);
  await t.rejects(s.with((ctx) => ctx.state.initialize(ctx.archive, permit)), /different policy/);
  await t.rejects(s.with(({ state }) => state.set(STATE.policy, { text: ONE })),
    /needs a permit/);
  t.equal(await s.with(({ state }) => state.policyText()), TWO);
});

const ON_NEAR = TWO.replace('[near, far]', '[near]');
const MOVED = ONE.replace('/n', '/m');

/** Copies `near` to the location of `MOVED`. */
function copyNear(s: Scene): MemoryTarget {
  const moved = s.near.frozen();
  const effects = s.effects.bind(s);
  s.effects = (volume) => ({ ...effects(volume), openTarget: (spec) =>
    ('folder' in spec && spec.folder === '/m' ? moved : effects().openTarget(spec)) });
  return moved;
}

function deleteParts({ objects }: MemoryTarget): void {
  for (const key of objects.keys()) if (key.startsWith('n/0')) objects.delete(key);
}

void t.test('a forgotten target that cannot be listed may have the only parts', async (t) => {
  const s = await archived(ON_NEAR + AT_ONCE);
  await s.with((ctx) => forgetTarget(ctx, 'far'));
  deleteParts(s.near);
  s.far.failing = 'down';
  await t.rejects(s.setPolicy(ONE), /far cannot be listed.*catalogue part 1.*--confirm/);
  await t.resolves(s.setPolicy(ONE, true));
});

void t.test('a lost target leaves without --confirm if another has everything', async (t) => {
  const s = await archived(TWO + AT_ONCE);
  s.far.failing = 'down';
  await t.resolves(s.setPolicy(ONE));
});

const firstPartOn = ({ objects }: MemoryTarget): string =>
  [...objects.keys()].find((key) => key.startsWith('n/0')) ?? '';

/** Flips a bit in the first catalogue part on `near`, which keeps its size. */
async function withCorruptPart(): Promise<Scene> {
  const s = await archived(TWO + AT_ONCE);
  s.near.corrupt(firstPartOn(s.near), 100);
  return s;
}

void t.test('a target with the only intact copy of a part stays until a verify', async (t) => {
  const s = await withCorruptPart();
  await t.rejects(s.setPolicy(ONE, true), /far has catalogue parts.*scoutfs archive verify/);

  await s.with(({ catalogue }) => catalogue.maintain({ keepMs: null, verify: true }));
  await t.resolves(s.setPolicy(ONE));
});

void t.test('a lost target may have the only intact copy of a part', async (t) => {
  const s = await withCorruptPart();
  s.far.failing = 'down';
  await t.rejects(s.setPolicy(ONE), /far cannot be listed.*catalogue part 1.*--confirm/);
  await t.resolves(s.setPolicy(ONE, true));
});

void t.test('a part that the remaining target cannot read does not count', async (t) => {
  const s = await archived(TWO + AT_ONCE);
  s.near.onStep = ({ op, key }) => {
    if (op === 'get' && key === firstPartOn(s.near)) throw new TargetError('down', 'near', 'EIO');
  };
  await t.rejects(s.setPolicy(ONE, true), /far has catalogue parts.*target near.*EIO/);

  s.near.onStep = null;
  await t.resolves(s.setPolicy(ONE));
});

for (const isCorrupt of [false, true]) {
  void t.test(`a remaining part is checked without its key; corrupt: ${isCorrupt}`, async (t) => {
    const near = `near: {folder: /n, identity: /id, encrypt: [${KEYS[0].recipient}], `
      + 'recipients: 1}';
    const s = await archived(
      `targets: {${near}, far: {folder: /f}}\nrules: [{copies: [near, far]}]\n${AT_ONCE}`);
    await stage(s, 'a');
    s.secrets.clear();

    const key = firstPartOn(s.near);
    if (isCorrupt) s.near.corrupt(key, (s.near.objects.get(key)?.bytes.length ?? 0) - 1);

    const removal = s.setPolicy(`targets: {${near}}\n`, true);
    if (isCorrupt) await t.rejects(removal, /far has catalogue parts.*scoutfs archive verify/);
    else await t.resolves(removal);
  });
}

for (const isWhole of [false, true]) {
  void t.test(`the old location cannot be listed; the new one is whole: ${isWhole}`, async (t) => {
    const s = await archived(ONE + AT_ONCE);
    const moved = copyNear(s);
    s.near.failing = 'down';
    if (!isWhole) {
      deleteParts(moved);
      await t.rejects(s.setPolicy(MOVED), /near cannot be listed.*catalogue part 1.*--confirm/);
    }
    await t.resolves(s.setPolicy(MOVED, !isWhole));
  });
}

void t.test('a lost record may be on the leaving target that cannot be listed', async (t) => {
  const s = await archived(TWO + AT_ONCE);
  await s.with(async ({ volume }) => {
    await using file = await volume.openPath('a');
    for (const name of await file?.hiddenXattrNames() ?? []) await file?.removeXattr(name);
  });
  await s.setPolicy(ON_NEAR);
  deleteParts(s.near);
  s.far.failing = 'down';
  await t.rejects(s.with((ctx) => forgetTarget(ctx, 'far')), /cannot tell.*--confirm/);
});

/** Neither the volume nor the catalogue has the ledger of the first container afterwards. */
function loseLedgerAndParts(s: Scene): void {
  s.mount.unlink(firstLedger(s));
  for (const target of [s.near, s.far]) deleteParts(target);
}

void t.test('a released file keeps its target, although no ledger is left', async (t) => {
  const s = await archived(ON_NEAR + AT_ONCE);
  loseLedgerAndParts(s);
  await t.rejects(s.setPolicy(ONLY_FAR, true), /lost its ledger.*last copy of "a".*archive adopt/);

  s.near.onStep = ({ op, key }) => {
    if (op === 'list' && key === 'c/') throw new TargetError('down', 'near', 'injected');
  };
  await t.rejects(s.setPolicy(ONLY_FAR, true), /lost its ledger/, 'without a listing');
  s.near.onStep = null;

  await t.resolves(s.setPolicy(ONE, true), 'a target without that container can leave');
  await adopt(s);
  t.equal(await stage(s, 'a'), 'done');
  t.ok((await s.read('a')).equals(bytesOf('a')));
});

void t.test('a destroyed target can leave after adopt has recreated a lost ledger', async (t) => {
  const s = await archived(TWO + AT_ONCE);
  loseLedgerAndParts(s);
  s.near.failing = 'down';
  await t.rejects(s.setPolicy(ONLY_FAR, true), /lost its ledger.*adopt.*--allow-gaps/);

  await adopt(s, true);
  await s.setPolicy(ONLY_FAR, true);
  t.equal(await stage(s, 'a'), 'done');
});

void t.test('a corrupt online file keeps its target, although no ledger is left', async (t) => {
  const s = await archived(ON_NEAR + ON_DEMAND);
  loseLedgerAndParts(s);
  corruptBlock(s, 'a');
  await t.rejects(s.setPolicy(ONLY_FAR, true), /last copy of 1 released or corrupt/);
});

void t.test('a deleted file keeps its target, although no part has its ledger', async (t) => {
  const s = await archived(ON_NEAR + ON_DEMAND);
  loseLedgerAndParts(s);
  s.mount.rename('a', 'b');
  s.cluster.commitAll();
  await s.with((ctx) => ctx.catalogue.write({ drain: true }));
  s.mount.unlink('b');
  await t.rejects(s.setPolicy(ONLY_FAR), /cannot tell.*lost its ledger.*--confirm/);
  await t.resolves(s.setPolicy(ONLY_FAR, true));
});

void t.test('parts stay for a remaining target whose ledgers are lost', async (t) => {
  const s = await archived(ON_NEAR + ON_DEMAND);
  s.mount.unlink('a');
  s.mount.unlink(firstLedger(s));
  deleteParts(s.near);
  await t.rejects(s.setPolicy(ONE), /far has catalogue parts within 'keep'/);
});

for (const fault of ['lost', 'lost with its file', 'corrupt']) {
  for (const old of ['up', 'down']) {
    void t.test(`a new location lacks a container: ledger ${fault}, old one ${old}`, async (t) => {
      const s = await archived(ONE + AT_ONCE);
      const moved = copyNear(s);
      const [key = ''] = s.containers();
      if (old === 'down') s.near.failing = 'down';
      if (fault === 'lost with its file') s.mount.unlink('a');
      if (fault !== 'corrupt') s.mount.unlink(firstLedger(s));
      else s.mount.find(firstLedger(s)).xattrs.set(DEAD, Buffer.from('{'));
      s.cluster.commitAll();
      await t.resolves(s.with((ctx) => checkPolicyChange(ctx, MOVED, [])), 'while it has it');

      moved.objects.delete(key);
      await t.rejects(s.setPolicy(MOVED), /no readable ledger.*--confirm/);
      await t.resolves(s.setPolicy(MOVED, true));
    });
  }
}

void t.test('a forgotten copy that has become the last one keeps its target', async (t) => {
  const s = await archived(TWO + AT_ONCE);
  await s.setPolicy(ON_NEAR);
  await s.with((ctx) => forgetTarget(ctx, 'far'));
  for (const key of s.containers()) s.near.objects.delete(key);

  s.far.failing = 'down';
  await t.rejects(s.setPolicy(ONE), /far cannot be listed.*last copy.*--confirm/);
  s.far.failing = null;
  await t.rejects(s.setPolicy(ONE, true), /far has the last copy.*archive adopt/);

  await adopt(s);
  t.equal(await stage(s, 'a'), 'done');
});

void t.test('a corrupt online file keeps a forgotten target with its last copy', async (t) => {
  const s = await archived(TWO + ON_DEMAND);
  await s.setPolicy(ON_NEAR + ON_DEMAND);
  await s.with((ctx) => forgetTarget(ctx, 'far'));
  for (const key of s.containers()) s.near.objects.delete(key);
  corruptBlock(s, 'a');

  await t.rejects(s.setPolicy(ONE, true), /last copy of 1 released or corrupt/);
});

void t.test('a target that was adopted under a wrong name can get its name back', async (t) => {
  const s = await archived(ONE + AT_ONCE);
  const effects = s.effects.bind(s);
  s.effects = (volume) => ({ ...effects(volume), openTarget: ({ name }) =>
    Object.assign(Object.create(s.near) as MemoryTarget, { name }) });
  await s.with(async ({ state }) => {
    await state.remove(STATE.policy);
    await state.setPolicy(permitWithoutChange(ONE.replaceAll('near', 'wrong')));
  });

  await t.resolves(s.setPolicy(ONE));
});
