/** The keeper's passes with shrunken memory limits: what they read, and how they resume. */
import t from 'tap';
import { Keeper } from '../../host/archiver/agent/keeper.js';
import { Roster } from '../../host/archiver/agent/roster.js';
import { verifyDueCopies } from '../../host/archiver/agent/verify_pass.js';
import { SpillTable } from '../../host/archiver/spill/spill_table.js';
import type { ArchiveStatus, StatusOptions } from '../../host/archiver/commands/status.js';
import { StatusReader } from '../../host/archiver/commands/status.js';
import { Audit } from '../../host/archiver/keeper/audit.js';
import { Healer } from '../../host/archiver/keeper/heal.js';
import { healMarked } from '../../host/archiver/keeper/heal_pass.js';
import { describePasses } from '../../host/archiver/passes.js';
import { Dormant } from '../../host/archiver/reclaim/dormant.js';
import { sweep } from '../../host/archiver/reclaim/sweep.js';
import { catalogueNeeds } from '../../host/archiver/reclaim/witness.js';
import { StageService } from '../../host/archiver/stage/stage.js';
import { ALL_SHARES } from '../../host/archiver/state/cursor.js';
import { containerOfKey, ledgerPath } from '../../host/archiver/state/ledger.js';
import type { Context } from '../../host/archiver/store/context.js';
import { keyNeeds } from '../../host/archiver/store/key_needs.js';
import { LedgerWatch, missingLedgers } from '../../host/archiver/store/live_totals.js';
import { requestRepair, setFact } from '../../host/archiver/store/objects.js';
import { verifyCopies } from '../../host/archiver/store/verify.js';
import type { Tuning } from '../../host/archiver/tuning.js';
import { DAY_MS, HOUR_MS, MINUTE_MS, SECOND_MS } from '../../host/archiver/tuning.js';
import { problemsOf } from '../../host/cli/archive/status.js';
import { errnoError } from '../../host/observe/errors.js';
import { countCalls } from './call_counts.js';
import { forEachLimit } from '../../host/util/async.js';
import { memoryScratch } from './catalogue/oracle.js';
import { KEYS } from './codec_rig.js';
import { ONE, ON_DEMAND, Scene, TWO, bytesOf } from './scene.js';
import { release } from './scene_steps.js';

const COUNT = 24;
const NAMES = Array.from({ length: COUNT }, (_, nr) => `f${nr}`);
const IDLE = { stages: true, waiters: 0, waitMs: 0, wantedBytes: 0 };

type Site = Scene & { tuning: Partial<Tuning>; files: { made: number; open: number; max: number } };

/** By default with one container per file. */
async function archive(policy: string, tuning: Partial<Tuning> = {}): Promise<Site> {
  const files = { made: 0, open: 0, max: Infinity };
  const s = Object.assign(await Scene.start(policy + ON_DEMAND), { files, tuning: {
    containerBytes: 6000, mergeBytes: 0, spillChars: 200, searchFiles: 2, manyContainers: 1,
    batchMembers: 1, ...tuning } });
  const effects = s.effects.bind(s);
  s.effects = (volume) => ({ ...effects(volume), tuning: s.tuning, scratch: { async create() {
    if (++files.made > files.max) throw errnoError('ENOSPC');
    files.open++;
    return { ...await memoryScratch.create(), close: async () => { files.open--; } };
  } } });
  await s.write(...NAMES);
  await s.once();
  return s;
}

const idsOf = (s: Scene): bigint[] => s.containers().map((key) => containerOfKey(key) as bigint);

async function writePart(s: Scene): Promise<void> {
  s.cluster.commitAll();
  await s.with((ctx) => ctx.catalogue.write({ drain: true }));
}

/** How often the most read catalogue part is read. */
async function readings(s: Scene, work: (ctx: Context) => Promise<unknown>): Promise<number> {
  const reads = new Map<string, number>();
  s.near.onStep = ({ op, key, phase }) => {
    if (op !== 'get' || phase !== 'begin' || !key.startsWith('n/0')) return;
    reads.set(key, (reads.get(key) ?? 0) + 1);
  };
  await s.with(work);
  return Math.max(0, ...reads.values());
}

async function ledgersRead(s: Scene, work: (ctx: Context) => Promise<unknown>): Promise<number> {
  const volume = s.mount.volume();
  const counts = countCalls(volume, idsOf(s).map((id) => s.mount.find(ledgerPath(id))));
  s.cluster.commitAll();
  await s.with(work, volume);
  return counts.described;
}

async function audit(ctx: Context): Promise<Audit> {
  const pass = new Audit(ctx);
  await pass.compare(ctx.targets.all);
  return pass;
}

const heal = (ctx: Context, shares = ALL_SHARES): Promise<number> =>
  healMarked(ctx, new Healer(ctx, new StageService(ctx)), () => shares);

async function addFar(s: Scene, policy: string): Promise<void> {
  await s.setPolicy(policy + ON_DEMAND);
  for (const id of idsOf(s)) await s.with((ctx) => requestRepair(ctx, id, ['far']));
  s.cluster.commitAll();
}

void t.test('a table finds the lines of each prefix, in memory and in files', async (t) => {
  const lines = Array.from({ length: 3000 }, (_, nr) => `${nr * 7 % 31} ${'ä'.repeat(50)}${nr}`);
  for (const chars of [20_000, Infinity]) {
    await using table = new SpillTable({ scratch: memoryScratch, chars });
    for (const line of lines) await table.add(line);
    for (const prefix of ['30 ', '0 ', '9 ', '2', '31 ']) {
      const found: string[] = [];
      for await (const rest of table.scan(prefix)) found.push(prefix + rest);
      t.equal(found.join(), lines.filter((line) => line.startsWith(prefix)).sort().join());
    }
  }
});

void t.test('a table keeps the lines of overlapping additions', async (t) => {
  const lines = Array.from({ length: 3000 }, (_, nr) => `${nr * 7 % 31} ${'ä'.repeat(50)}${nr}`);
  await using table = new SpillTable({ scratch: memoryScratch, chars: 20_000 });
  await forEachLimit(lines, 16, (line) => table.add(line));

  t.equal((await Array.fromAsync(table.drain())).join(), lines.toSorted().join());
});

void t.test('files without a copy keep their earlier versions, with two readings', async (t) => {
  const s = await archive(ONE);
  s.mount.mkdir('d');
  await s.write('d/x');
  await s.once();
  s.mount.unlink('d/x');
  s.mount.rename('d', 'moved');
  s.mount.mkdir('d');
  await s.write('d/x', 'new');
  // One is deleted, one overwritten, and the rest saved by rename; one of those is renamed again.
  s.mount.unlink('f0');
  await s.mount.write('f1', bytesOf('other'));
  for (const name of NAMES.slice(2)) {
    await s.write('tmp');
    s.mount.rename('tmp', name);
  }
  await writePart(s);
  s.mount.rename('f2', 'renamed');
  await writePart(s);
  const expected = ['d/x', 'f1', 'renamed', ...NAMES.slice(3)].map((n) => s.mount.find(n).ino);
  const parts: number[][] = [];
  for (const searchFiles of [1, 5, 1000]) {
    s.tuning.searchFiles = searchFiles;
    const found: bigint[] = [];
    t.equal(await readings(s, async (ctx) => {
      await using needs = await catalogueNeeds(ctx, new Set(idsOf(s)));
      for (const id of idsOf(s)) found.push(...new Set((await needs?.of(id))?.map((n) => n.ino)));
      parts.push([...needs?.parts ?? []].sort());
    }), 2);
    t.strictSame(found.sort(), expected.toSorted());
  }
  t.strictSame(parts, [parts[2], parts[2], parts[2]]);
  t.equal(s.files.open, 0);
});

void t.test('files that no rule copies cost no reading, unless they have moved', async (t) => {
  const s = await archive(ONE.replace('rules: [', 'rules: [{match: "tmp/", copies: []}, '));
  s.mount.mkdir('tmp');
  await s.write(...NAMES.map((name) => `tmp/${name}`));
  await writePart(s);
  t.equal(await readings(s, (ctx) => catalogueNeeds(ctx, new Set())), 1);
  s.mount.rename('tmp', 'kept');
  await writePart(s);
  t.equal(await readings(s, (ctx) => catalogueNeeds(ctx, new Set())), 2);
});

void t.test('one reading serves all repacks; slow deletions get a new one', async (t) => {
  const s = await archive(`${ONE}keep: 8h\n`, { containerBytes: 40_000 });
  const before = s.containers().length;
  for (const [nr, name] of NAMES.entries()) if (nr % 4 !== 0) s.mount.unlink(name);
  await writePart(s);
  await s.clock.advance(9 * HOUR_MS);
  t.equal(await readings(s, sweep), 1);
  const repacked = s.containers().length;
  t.ok(repacked >= before + 3);
  await writePart(s);
  await s.clock.advance(9 * HOUR_MS);
  s.files.max = 0;
  t.not(await s.with(sweep).catch(() => 1), 0);
  t.equal(s.containers().length, repacked, 'without scratch space nothing is deleted');
  s.files.max = Infinity;
  const remove = s.near.delete.bind(s.near);
  s.near.delete = (key) => s.clock.sleep(2 * HOUR_MS).then(() => remove(key));
  t.equal(await readings(s, sweep), repacked - before);
  t.strictSame([s.containers().length, s.files.open], [before, 0]);
});

void t.test('the periodic sweep reads only the ledgers that may need work', async (t) => {
  const s = await archive(`${ONE}keep: 2d\n`, { rescanMs: 1e6 * DAY_MS });
  const daily = async (): Promise<number> => {
    await writePart(s);
    await s.clock.advance(DAY_MS);
    return ledgersRead(s, (ctx) => new Keeper(ctx).sweepIfDue());
  };
  await daily();
  t.equal(await daily(), 0);
  await s.with(async (ctx) => {
    await using file = await ctx.volume.openPath(ledgerPath(idsOf(s)[5] as bigint));
    if (file !== null) await setFact(ctx, file, 'scoutfs.hide.arc.more.near');
  });
  t.strictSame([await daily(), await daily()], [1, 0], 'a changed one');
  s.mount.unlink('f0');
  t.ok(await daily() <= 3);
  for (let day = 0; day < 3; day++) await daily();
  t.equal(s.containers().length, COUNT - 1, 'a deleted file still expires');
  await s.setPolicy(`${ONE}keep: 3d\n`);
  t.equal(await daily(), COUNT - 1, 'all under a new policy');
});

void t.test('many active ledgers and a deletion leave their neighbours dormant', async (t) => {
  const s = await Scene.start(ONE);
  const ledgers = Array.from({ length: 200 }, (_, i) => ({ id: BigInt(i << 8), ino: BigInt(1e6 + i) }));
  const totals = new Map(ledgers.map(({ id }) => [id, { bytes: 1, files: 1 }]));
  await s.with(async (ctx) => {
    const load = (): Promise<Dormant> => Dormant.load(ctx, '', totals.size, [0]);
    await (await load()).note(0, ledgers.slice(0, 50).map(({ ino }) => ino), totals);
    totals.delete(50n << 8n);
    t.equal((await load()).select(0, ledgers, totals).length, 51);
    await (await load()).note(0, Array.from({ length: 20_000 }, (_, i) => BigInt(1e9 + i)), totals);
    t.equal((await load()).select(0, ledgers, totals).length, 200, 'unless they exceed an xattr');
  });
});

void t.test("editing 'keep' does not restart the verification", async (t) => {
  const s = await archive(ONE);
  const walked = (): Promise<number> => ledgersRead(s, (ctx) => verifyDueCopies(ctx, ALL_SHARES));
  await s.setPolicy(`${ONE}${ON_DEMAND}keep: 400d\n`);
  t.equal(await walked(), 0);
  await s.setPolicy(ONE.replace('/n}', '/n, verify: 9d}') + ON_DEMAND);
  t.equal(await walked(), COUNT);
});

for (const [name, pass] of Object.entries({
  sweep: (ctx: Context) => new Keeper(ctx).sweepIfDue(),
  inventory: audit,
  verify: (ctx: Context) => verifyDueCopies(ctx, ALL_SHARES),
})) {
  void t.test(`the ${name} pass shows its progress, and resumes after a restart`, async (t) => {
    const s = await archive(ONE);
    await s.clock.advance(100 * DAY_MS);
    const volume = s.mount.volume();
    await t.rejects(s.with<unknown>((ctx) => {
      volume.onStep = async () => {
        const shown = describePasses(ctx.stats.passes).find((each) => each.name === name);
        if ((shown?.progress ?? 0) > 0.8) ctx.stop.stop();
        await s.clock.sleep(5 * SECOND_MS);
      };
      return pass(ctx);
    }, volume), /interrupted/);
    const rest = await ledgersRead(s, pass);
    t.ok(rest > 0 && rest < COUNT / 2, `${rest} ledgers`);
    t.equal(s.files.open, 0);
  });
}

void t.test('the check for lost ledgers spills its totals, and rests when idle', async (t) => {
  const s = await archive(ONE);
  const [id] = idsOf(s) as [bigint];
  await s.with(async (ctx) => {
    const { mender, clock } = ctx;
    const spilled: boolean[] = [];
    for (let hour = 0; hour < 3; hour++) {
      const { made } = s.files;
      await mender.restoreMissingLedgers();
      spilled.push(s.files.made > made);
      await clock.sleep(HOUR_MS);
    }
    t.strictSame(spilled, [true, true, false]);
    s.mount.unlink(ledgerPath(id));
    t.strictSame([...await missingLedgers(ctx)], [id]);
    s.files.max = 0;
    t.strictSame([...await missingLedgers(ctx)], [id], 'also without scratch space');
    await mender.restoreMissingLedgers();
    t.strictSame([...await missingLedgers(ctx)], []);
  });
});

void t.test('the audit spills its listing, and restores the ledgers of history', async (t) => {
  const s = await archive(ONE);
  const [[id], { made }] = [idsOf(s) as [bigint], s.files];
  for (const name of NAMES) s.mount.unlink(name);
  s.mount.unlink(ledgerPath(id));
  s.near.objects.delete(s.containers()[1] as string);
  await s.near.put('c/77.ab.tar', [bytesOf('foreign')]);
  const { lost, findings: { unknown } } = await s.with(audit);
  t.strictSame([lost, unknown, s.files.made > made, s.files.open], [1, { near: 1 }, true, 0]);
  t.ok(s.mount.find(ledgerPath(id)));
  t.equal(await readings(s, audit), 0, 'a foreign object is searched for once');
  s.near.objects.delete('c/77.ab.tar');
  s.mount.unlink(ledgerPath(id));
  t.strictSame((await s.with(audit)).findings.unknown, { near: 0 },
    'the same number of other objects');
});

const statusOf = (s: Scene, options: StatusOptions): Promise<ArchiveStatus> =>
  s.with((ctx) => new StatusReader(ctx).read(options), undefined, 'probe');

void t.test("status of a large archive starts from the keeper's check for lost ledgers", async (t) => {
  const s = await archive(ONE, { statusContainers: 5 });
  const roster = await s.with((ctx) => Roster.create(ctx));
  const beat = (): Promise<void> => s.with((ctx) => roster.beat(ctx, IDLE));
  await beat();
  await s.with((ctx) => new LedgerWatch(ctx).missing());
  const [[first, second], { made }] = [idsOf(s) as [bigint, bigint], s.files];
  t.strictSame([(await s.status()).lostLedgers, s.files.made], [0, made], 'no table of totals');
  s.mount.unlink(ledgerPath(first));
  t.equal((await statusOf(s, { probe: true, isThorough: true })).lostLedgers, 1);
  await s.with((ctx) => new LedgerWatch(ctx).missing());
  t.equal((await s.status()).lostLedgers, 1);
  s.mount.unlink(ledgerPath(second));
  await s.clock.advance(2 * MINUTE_MS);
  t.equal((await s.status()).lostLedgers, 2, 'unless that keeper is dead');
  await s.with(async (ctx) => (await Roster.create(ctx)).beat(ctx, IDLE));
  t.equal((await s.status()).lostLedgers, 2, 'also if a later agent has its PID');
  await s.clock.advance(2 * DAY_MS);
  await beat();
  t.equal((await s.status()).lostLedgers, 2, 'unless that is old');
});

void t.test('status counts a bounded number of containers while a target is filled', async (t) => {
  const s = await archive(ONE, { statusContainers: 5 });
  await addFar(s, TWO);
  t.match(problemsOf(await s.status()), [/far lacks .* 5 containers/, /^19 more containers/]);
  for (const options of [{ probe: true, isThorough: true }, {}]) {
    t.hasStrict(await statusOf(s, options),
      { uninspectedContainers: 0, targets: [{}, { missingCopies: COUNT }] }, '--all and metrics');
  }
});

void t.test('status finds a file without data beyond that number', async (t) => {
  const s = await archive(ONE, { statusContainers: 0 });
  await s.write('lost');
  await s.once();
  await release(s, 'lost');
  await s.once();
  s.corrupt(s.near, 'lost');
  await s.with((ctx) => verifyCopies(ctx, ctx.targets.all, [], () => undefined));
  t.hasStrict(await s.status(), { noData: { files: 1 } });
});

void t.test('status counts the keys of only those containers that follow the audit', async (t) => {
  const s = await archive(
    ONE.replace('/n}', `/n, encrypt: [${KEYS[0].recipient}], recipients: 1, identity: /id}`));
  await s.clock.advance(MINUTE_MS);
  await s.with(audit);
  await s.write('new');
  await s.once();
  t.equal(await ledgersRead(s, async (ctx) => {
    t.has((await keyNeeds(ctx, ctx.targets.all, true)).get('near')?.needs,
      [{ containers: COUNT + 1 }]);
  }), 1);
});

void t.test('agents divide the healing, and each leaves one transfer slot free', async (t) => {
  const s = await archive(ONE);
  // The shares come from a hash, which needs more containers to divide them evenly.
  const count = 4 * COUNT;
  await s.write(...Array.from({ length: count - COUNT }, (_, nr) => `g${nr}`));
  await s.once();
  await addFar(s, TWO);
  let [running, most] = [0, 0];
  s.far.onStep = async ({ op, phase }) => {
    if (op !== 'put' || phase !== 'begin') return;
    most = Math.max(most, ++running);
    await s.clock.sleep(SECOND_MS);
    running--;
  };
  const rosters = [await s.with((ctx) => Roster.create(ctx)),
    await s.with((ctx) => Roster.create(ctx), s.cluster.mount().volume())];
  for (const roster of [...rosters, ...rosters]) await s.with((ctx) => roster.beat(ctx, IDLE));
  await s.with((ctx) => heal(ctx, rosters[0]?.healShares));
  t.equal(most, 3);
  t.ok(Math.abs(s.containers(s.far).length - count / 2) <= count / 4);
  await s.with((ctx) => heal(ctx, rosters[1]?.healShares));
  t.equal(s.containers(s.far).length, count);
});

void t.test('one reading serves the earlier versions of all containers', async (t) => {
  const s = await archive(ONE);
  for (const name of NAMES) s.mount.unlink(name);
  await writePart(s);
  await addFar(s, TWO.replace('rules: [', 'rules: [{match: "f0", copies: [near]}, '));
  const { made } = s.files;
  t.equal(await readings(s, heal), 1);
  t.strictSame([s.containers(s.far).length, s.files.made > made], [COUNT - 1, true]);
});
