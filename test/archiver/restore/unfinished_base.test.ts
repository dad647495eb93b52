/** During its first base, a rebuilt volume stays recoverable, with the copies that it repairs. */
import t from 'tap';
import { selectHead } from '../../../host/archiver/catalogue/chain.js';
import { checkPolicyChange } from '../../../host/archiver/commands/setup.js';
import { Healer } from '../../../host/archiver/keeper/heal.js';
import { StageService } from '../../../host/archiver/stage/stage.js';
import { Context } from '../../../host/archiver/store/context.js';
import { copiesOn, verifyCopy } from '../../../host/archiver/store/verify.js';
import { AT_ONCE, ONE, Scene, TWO, bytesOf } from '../scene.js';
import type { SimMount } from '../sim_cluster.js';
import { adoptIn, archive, command, rebuildIn, textsOf, treeOf } from './site.js';

/** Enough for the inodes up to the repaired ledger, and too few for the directories after it. */
const PART_INODES = 40;

async function healAndBeginBase(s: Scene, mount: SimMount): Promise<void> {
  const effects = { ...s.effects(mount.volume()), catalogue: { limits: { inodes: PART_INODES } } };
  await using ctx = await Context.open(effects);
  const healer = new Healer(ctx, new StageService(ctx));
  for await (const { id, copy } of copiesOn(ctx, ctx.targets.all, [])) {
    if (await verifyCopy(ctx, id, copy) === 'bad') await healer.heal(id);
  }
  mount.cluster.commitAll();
  for (let i = 0; i < 3 * PART_INODES; i++) mount.mkdir(`d${i}`);
  await ctx.state.settle(ctx.clock);
  await ctx.catalogue.write();
}

for (const how of ['rebuild', 'adopt']) {
  void t.test(`${how} uses a replacement that only an unfinished base names`, async (t) => {
    const s = await Scene.start(TWO + AT_ONCE);
    await s.write('a');
    await archive(s);
    await archive(s);
    t.strictSame(s.offline('a'), ['a']);
    const second = await rebuildIn(s);
    second.mount.cluster.commitAll();
    const dump = second.mount.cluster.clone().mount();
    s.corrupt(s.near, 'a');
    await s.clock.until(healAndBeginBase(s, second.mount));
    t.equal(s.containers().length, 2, 'the corrupt copy is still listed');
    t.ok(await command(s, {}, async ({ store, warn }) =>
      (await selectHead(store, { warn })).head !== store.parts.at(-1)), 'the base is unfinished');
    for (const key of s.containers(s.far)) s.far.objects.delete(key);

    const { mount, status } =
      how === 'rebuild' ? await rebuildIn(s) : { ...await adoptIn(s, dump), mount: dump };
    t.equal(status, 0);
    t.ok(textsOf(await treeOf(s, mount))['a'] === bytesOf('a').toString(), 'the file is readable');
  });
}

void t.test('the only target with the earlier catalogue cannot leave', async (t) => {
  const s = await Scene.start(TWO + AT_ONCE);
  await s.write('a');
  await archive(s);
  const { mount } = await rebuildIn(s);
  await s.clock.until(healAndBeginBase(s, mount));
  for (const key of s.near.objects.keys()) if (key.startsWith('n/0')) s.near.objects.delete(key);
  const remove = (): Promise<unknown> =>
    s.with((ctx) => checkPolicyChange(ctx, ONE, [], { confirm: true }), mount.volume());
  await t.rejects(remove(), /far has catalogue parts that near lacks/);
  await archive(s, mount);
  await t.resolves(remove());
});
