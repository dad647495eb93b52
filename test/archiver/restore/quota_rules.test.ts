/**
 * Quota rules in a recovery. The oracle is docs/reference/quota-rules.md: they come back as last
 * archived, except those that were changed in the volume since.
 */
import t from 'tap';
import { readLosses } from '../../../host/admin/loss_lines.js';
import { restoreLosses } from '../../../host/admin/operations/restore.js';
import { parseQuotaRule } from '../../../host/api/quota.js';
import { Part, PartBuilder, parsePartKey } from '../../../host/archiver/catalogue/part.js';
import { rebuild } from '../../../host/archiver/recovery/rebuild.js';
import type { ListedLoss } from '../../../host/archiver/restore/listed.js';
import { errnoError } from '../../../host/observe/errors.js';
import { ONE, ON_DEMAND, Scene } from '../scene.js';
import { runDays } from '../scene_steps.js';
import type { SimMount } from '../sim_cluster.js';
import { SimCluster } from '../sim_cluster.js';
import { hostOf } from '../sim_host.js';
import { loadDump, simRoot } from '../sim_tree.js';
import { adoptIn, archive, command, put, rebuildIn, withKills } from './site.js';

const FORWARD = { rollForward: true };

/** As `quota set --user UID --bytes BYTES` stores it; priority 101 is the agent's copy. */
const limit = (uid: number, bytes: number, priority = 100): string =>
  `${priority} 7435631,L,- ${uid},U,S 0,L,- D ${bytes} -`;
const RAW = '7 13,L,- 22222,P,S 1,L,- I 18446744073709551615 C';

function setRules({ cluster }: SimMount, ...rules: string[]): void {
  cluster.quotaRules.clear();
  for (const text of rules) cluster.quotaRules.set(text, parseQuotaRule(text));
}

const rulesOf = ({ cluster }: SimMount): string[] => [...cluster.quotaRules.keys()].sort();

async function site(...rules: string[]): Promise<Scene> {
  const s = await Scene.start(`${ONE}${ON_DEMAND}keep: 2d\n`);
  await put(s.mount, { file: 'text' });
  setRules(s.mount, ...rules);
  await archive(s);
  return s;
}

function dumpOf({ cluster }: Scene): () => SimMount {
  cluster.commitAll();
  const dump = cluster.clone();
  return () => loadDump(dump, { offline: true }).mount();
}

const partKeys = (s: Scene): string[] =>
  [...s.near.objects.keys()].filter((key) => parsePartKey(key) !== null).sort();

/** Replaces fields in the header of the newest part. */
async function rewriteHead(s: Scene, fields: object): Promise<void> {
  const key = partKeys(s).at(-1) ?? '';
  const object = s.near.objects.get(key);
  if (object === undefined) throw new Error('no part');

  const id = await s.with(async (ctx) => ctx.archive.id);
  const part = new Part(object.bytes, id, parsePartKey(key)?.id ?? '');
  const builder = new PartBuilder();
  for (const line of [...part.batches()].flat()) builder.add(line);
  s.near.objects.set(key, { ...object, bytes: builder.finish({ ...part.header, ...fields }) });
}

void t.test('a change of only the rules is archived once, and --at selects it', async (t) => {
  const s = await site(limit(1, 10), RAW);
  const atMs = await archive(s);
  const parts = partKeys(s).length;

  setRules(s.mount, limit(1, 20), limit(1, 20, 101));
  await archive(s);
  await archive(s);
  t.equal(partKeys(s).length, parts + 1);

  setRules(s.mount, limit(1, 20));
  await archive(s);
  t.equal(partKeys(s).length, parts + 1, 'a user who crosses a limit causes no new record');

  t.strictSame(rulesOf((await rebuildIn(s)).mount), [limit(1, 20)]);
  t.strictSame(rulesOf((await rebuildIn(s, { atMs })).mount), [limit(1, 10), RAW]);
});

void t.test('parts do not repeat the rules, which outlast their first part', async (t) => {
  const s = await site(...Array.from({ length: 500 }, (_, i) => limit(i + 1, i ** 5)));
  const [first = ''] = partKeys(s);
  await put(s.mount, { later: 'text' });
  await archive(s);
  t.ok((s.near.objects.get(partKeys(s).at(-1) ?? '')?.bytes.length ?? Infinity) < 2000);

  await runDays(s, 12);
  t.notOk(s.near.objects.has(first));
  t.strictSame(rulesOf((await rebuildIn(s)).mount), rulesOf(s.mount));
});

void t.test('unreadable rules stop no part, and the last record stays', async (t) => {
  const s = await site(RAW);
  await put(s.mount, { later: 'text' });
  const volume = s.mount.volume();
  volume.quotaRules = () => Promise.reject(errnoError('EIO'));
  await s.clock.advance(1000);
  await s.once(volume);

  const { mount } = await rebuildIn(s);
  t.strictSame([mount.lookup('later') !== undefined, rulesOf(mount)], [true, [RAW]]);
});

void t.test('no older or invalid record is taken for the current one', async (t) => {
  const headers = [{ quota: undefined }, { quotaRules: [RAW, 'no rule'] }, { quotaRules: 7 }];
  for (const header of headers) {
    const s = await site(RAW);
    setRules(s.mount, limit(1, 10));
    await archive(s);
    await rewriteHead(s, header);

    const lines: string[] = [];
    const { mount, status } = await rebuildIn(s, { err: (line) => lines.push(line) });
    t.strictSame([status, rulesOf(mount)], [0, []]);
    t.match(lines.join(), /no record of the quota rules.*scoutfs quota set/);
  }
});

void t.test('the loss of the part with the rules is not blamed on an earlier release', async (t) => {
  const s = await site(limit(1, 10));
  setRules(s.mount, limit(1, 20));
  await archive(s);
  const recording = partKeys(s).at(-1) ?? '';
  await put(s.mount, { later: 'text' });
  await archive(s);
  s.near.objects.delete(recording);

  const lines: string[] = [];
  const options = { allowGaps: true, err: (line: string) => lines.push(line) };
  const { status } = await rebuildIn(s, options);
  t.equal(status, 1);
  t.match(lines.join(), /quota rules may be in a missing catalogue part.*scoutfs quota set/);
});

void t.test('a killed rebuild continues, and keeps a rule of the new volume', async (t) => {
  const s = await site(limit(1, 10), limit(1, 11), limit(2, 10));

  await withKills(1, async (killAt, survive) => {
    const mount = new SimCluster(s.clock, 2n).mount();
    setRules(mount, limit(2, 99));
    const run = (killAt: number): Promise<unknown> => command(s, {}, (recovery, ctx) => {
      const volume = mount.volume();
      let calls = 0;
      volume.onStep = (op) => {
        if (op === 'quota' && ++calls === killAt) throw new Error('killed');
      };
      return rebuild(recovery, volume, ctx.policyText, simRoot(volume));
    });

    await survive(run(killAt).catch(async (e: unknown) => {
      await run(0);
      throw e;
    }));
    t.strictSame(rulesOf(mount), [limit(1, 10), limit(1, 11), limit(2, 99)]);
  }).then((kills) => t.equal(kills, 2));
});

void t.test('a volume of format 1 records no rules, and reports those it cannot take', async (t) => {
  const s = await site(RAW);
  const mount = new SimCluster(s.clock, 2n).mount();
  mount.cluster.hasQuotas = false;
  const [volume, lines] = [mount.volume(), new Array<string>()];
  const { status } = await command(s, { err: (line) => lines.push(line) },
    (recovery, { policyText }) => rebuild(recovery, volume, policyText, simRoot(volume)));
  t.strictSame([status, mount.lookup('file') !== undefined], [1, true]);
  t.match(lines.join(), /cannot restore 1 quota rule.*format version 1/);

  s.cluster.hasQuotas = false;
  await archive(s);
  t.strictSame(rulesOf((await rebuildIn(s)).mount), []);
});

void t.test('a roll-forward applies the later changes, but not over local ones', async (t) => {
  const before = [1, 2, 3, 4, 5].map((uid) => limit(uid, 10));
  const s = await site(...before, limit(1, 10, 101));
  const load = dumpOf(s);
  setRules(s.mount, limit(1, 20), limit(3, 20), limit(4, 20), limit(5, 10), RAW);
  await archive(s);

  const kills = await withKills(1, async (killAt, survive) => {
    const mount = load();
    const local = [limit(1, 10), limit(1, 10, 101), limit(2, 10), limit(3, 30), limit(6, 30)];
    setRules(mount, ...local);
    t.match(await adoptIn(s, mount), { isBehind: true });
    t.strictSame(rulesOf(mount), local.sort(), 'adopt alone changes no rule');

    let calls = 0;
    const newVolume = mount.volume.bind(mount);
    mount.volume = () => Object.assign(newVolume(), { onStep: (op: string) => {
      if (op === 'quota' && ++calls === killAt) throw new Error('killed');
    } });

    const objects = new Map(s.near.objects);
    await survive(adoptIn(s, mount, FORWARD));
    t.match(await adoptIn(s, mount, FORWARD), { status: 0, openTips: { length: 0 } });
    t.strictSame(rulesOf(mount), [limit(1, 20), limit(3, 30), limit(6, 30), RAW]);
    t.strictSame(rulesOf((await rebuildIn(s)).mount), rulesOf(mount), 'they are published');

    s.near.objects.clear();
    for (const [key, object] of objects) s.near.objects.set(key, object);
  });
  t.ok(kills >= 4);
});

void t.test('a roll-forward raises limits before the files, and lowers them after', async (t) => {
  const s = await site(limit(1, 10), limit(1, 10, 101), limit(2, 10), limit(3, 10));
  const mount = dumpOf(s)();
  await put(s.mount, { later: 'text' });
  setRules(s.mount, limit(1, 20), limit(3, 5), limit(4, 5));
  await archive(s);

  let atCreation: string[] | undefined;
  const newVolume = mount.volume.bind(mount);
  mount.volume = () => Object.assign(newVolume(), { onStep: () => {
    if (mount.lookup('later') !== undefined) atCreation ??= rulesOf(mount);
  } });

  await adoptIn(s, mount, FORWARD);
  t.strictSame(atCreation, [limit(1, 20), limit(3, 10)]);
  t.strictSame(rulesOf(mount), rulesOf(s.mount));
});

void t.test('recover replaces rules of its dump that no part has seen', async (t) => {
  const s = await site(limit(1, 10));
  setRules(s.mount, limit(1, 20), RAW);
  const load = dumpOf(s);
  setRules(s.mount, limit(1, 30));
  await archive(s);

  const mount = load();
  await adoptIn(s, mount, { isJustLoaded: true, ...FORWARD });
  t.strictSame(rulesOf(mount), [limit(1, 30)]);
});

void t.test('the report of a repair brings lost rules back, and keeps newer ones', async (t) => {
  const s = await site(limit(1, 10), limit(2, 10), RAW);
  const restore = async (report: string): Promise<void> => {
    const losses: ListedLoss[] = [];
    for await (const loss of readLosses(`${t.testdir({ report })}/report`)) losses.push(loss);
    const listed = { async *[Symbol.asyncIterator]() { yield* losses; } };

    await s.clock.until(restoreLosses(hostOf(s.effects()), listed, {}));
  };
  setRules(s.mount, limit(2, 5));

  await restore('The volume was repaired.\n');
  t.strictSame(rulesOf(s.mount), [limit(2, 5)], 'only if the repair has lost any');

  for (const report of ['quota: quota rules may be missing or outdated\n',
    JSON.stringify({ losses: [{ kind: 'quota', ino: 0, paths: [] }] })]) {
    setRules(s.mount, limit(2, 5));
    await restore(report);
    t.strictSame(rulesOf(s.mount), [limit(1, 10), limit(2, 5), RAW]);
  }
});
