/**
 * Compares the archive manager's work in a young and in an old archive, on real mounts with a
 * folder target and a warm page cache.
 *
 *   write     a running process copies one new file, writes a catalogue part and releases the file
 *   delete    the sweep's steps for one dead container, after it has decided to delete it
 *   commands  `archive copy FILE` and `archive release FILE`, each a new process
 *   keeper    the keeper's 10-minute maintenance of the catalogue
 *   index     its 10-minute update of the index; the first one reads all parts
 *   sweep     the whole daily sweep, once
 *
 * The goal applies to write and delete together. The archives take turns, and figures are medians.
 * "requests" are calls of the target, "listed" the entries that its listings return, and "dirents"
 * the directory entries that it reads for them. CPU time excludes the mount's daemon.
 *
 * An archive of size N has N parts before its current base, each with its entry in the volume, and
 * N containers of deleted files that `keep` still protects. Only the first `--ledgers` containers
 * get a ledger, because that dominates the setup and only the sweep reads them. Needs root.
 */
import { execFileSync } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { copyNow } from '../../host/archiver/copy/copy_now.js';
import { encodeLine } from '../../host/archiver/catalogue/line.js';
import { PartBuilder, partId, partKey } from '../../host/archiver/catalogue/part.js';
import type { PartEntry } from '../../host/archiver/catalogue/state.js';
import { NO_CHAIN, StateFiles, openStateFile } from '../../host/archiver/catalogue/state.js';
import { ContainerWriter } from '../../host/archiver/format/container.js';
import { MINUTE_MS } from '../../host/archiver/tuning.js';
import { Context } from '../../host/archiver/store/context.js';
import { Keeper } from '../../host/archiver/agent/keeper.js';
import { permitChange } from '../../host/archiver/commands/losses/survey.js';
import { Merger } from '../../host/archiver/keeper/merge.js';
import { sweep } from '../../host/archiver/reclaim/sweep.js';
import {
  DEAD, DONE, createLedgerFile, encodeCopy, ledgerPath, newContainerId, newContainerKey, objectName,
  readLedgerOf, wantName,
} from '../../host/archiver/state/ledger.js';
import { openMountedVolume } from '../../host/archiver/volume/mounted_volume.js';
import { deleteObject, setFact } from '../../host/archiver/store/objects.js';
import { readRecords } from '../../host/archiver/state/record.js';
import { releaseFile } from '../../host/archiver/reclaim/release_all.js';
import { Evidence } from '../../host/archiver/reclaim/release_evidence.js';
import { StageService } from '../../host/archiver/stage/stage.js';
import { ARC, encodeJson } from '../../host/observe/archive/stored.js';
import { openTarget } from '../../host/archiver/targets/open.js';
import type { ObjectEntry, Target } from '../../host/archiver/targets/target.js';
import { collect } from '../../host/archiver/targets/target.js';
import type { TargetIo } from '../../host/env/archive_io.js';
import { realTargetIo } from '../../host/env/archive_io.js';
import { realClock } from '../../host/env/clock.js';
import { realRandom } from '../../host/env/random.js';
import { realScratch } from '../../host/env/scratch.js';
import { BATCH_CHANGES_MAX } from '../../host/fs/batch/format.js';
import { makeLog } from '../../host/observe/log.js';
import { forEachLimit, inBatches } from '../../host/util/async.js';
import { skipWithoutFuse } from '../../test/lib/mounted.js';
import { asyncDurationMs } from '../measure.js';
import { optionsOf, refuse } from '../options.js';
import { columns } from '../output.js';
import { median } from '../values.js';
import { SMALL_BYTES, Site, failOnSignal } from './tools.js';

const USAGE = `node dist/bench/archiver/age.js [--sizes 1000,100000] [--rounds 15]
  [--context commands,keeper,index,sweep] [--repeats 3] [--ledgers 1000]`;

const opts = optionsOf(USAGE, {
  sizes: { type: 'string', default: '1000,100000' },
  rounds: { type: 'string', default: '15' },
  ledgers: { type: 'string', default: '1000' },
  context: { type: 'string', default: 'commands,keeper,index,sweep' },
  repeats: { type: 'string', default: '3' },
});
const RATIO_MAX = 2;
const CONTEXT_ROUNDS = Number(opts.repeats);
/** The ownership check examines 8 parts, so that it needs no old ones after these. */
const WARMUP_ROUNDS = 3;
const SETUP_PARALLEL = 8;
const PART_INTERVAL_MS = 10 * MINUTE_MS;
const TARGET = 't';

interface Counts {
  requests: number;
  listed: number;
  dirents: number;
}

type Cost = { ms: number; cpuMs: number } & Partial<Counts>;

function countingIo(counts: Counts): TargetIo {
  const opendir: TargetIo['files']['opendir'] = async (...args) => {
    const dir = await fs.promises.opendir(...args);
    const read = dir.read.bind(dir);
    return Object.assign(dir, { read() {
      counts.dirents++;
      return read();
    } });
  };
  return { ...realTargetIo, files: { ...realTargetIo.files, opendir } };
}

function counting(target: Target, counts: Counts): Target {
  const request = <T>(result: T): T => {
    counts.requests++;
    return result;
  };
  async function* list(prefix: string, after?: string): AsyncGenerator<ObjectEntry> {
    for await (const entry of request(target.list(prefix, after))) {
      counts.listed++;
      yield entry;
    }
  }
  return {
    name: target.name, cold: target.cold, list,
    put: (key, data, options) => request(target.put(key, data, options)),
    get: (key, range) => request(target.get(key, range)),
    stat: (key) => request(target.stat(key)),
    delete: (key) => request(target.delete(key)),
    thaw: (key) => request(target.thaw(key)),
    unfinished: (prefix) => request(target.unfinished(prefix)),
    abort: (upload) => request(target.abort(upload)),
    locate: (key) => request(target.locate(key)),
    close: () => { target.close(); },
  };
}

/** Each is a base of a volume that has only its root directory. */
async function addOldParts(ctx: Context, folder: string, count: number): Promise<void> {
  await using files = await StateFiles.open(ctx.volume);
  const { next } = await files.read();
  const root = encodeLine({ ino: 1, mode: 0o40755, uid: 0, gid: 0, size: 0n, rdev: 0n, atime: 0n,
    mtime: 0n, ctime: 0n, crtime: 0n, version: 0n, dataSeq: 0n, project: 0n, retention: false,
    xattrs: [], target: Buffer.alloc(0), holes: [], links: [] });
  const parts = Array.from({ length: count }, (_, i) => {
    const timeMs = ctx.now() - (count - i) * PART_INTERVAL_MS;
    return { number: next + i, timeMs, id: partId(next + i, timeMs, randomBytes(8)) };
  });
  const entries = parts.map(({ number, timeMs, id }, i) => {
    const builder = new PartBuilder();
    builder.add(root);
    const previous = parts[i - 1]?.id ?? null;
    const bytes = builder.finish({ archive: ctx.archive.id, id, previous, base: number });
    fs.writeFileSync(join(folder, partKey(id)), bytes);
    const entry: PartEntry =
      { ids: [id], timeMs, confirmed: true, size: bytes.length, covers: { seq: 1n, base: number } };
    return { name: `${ARC}part.${number}`, value: encodeJson(entry), create: true };
  });
  await using file = await openStateFile(ctx.volume, 'parts');
  const { dataVersion } = await file.stat();
  for await (const set of inBatches(entries, BATCH_CHANGES_MAX)) {
    const [isSet] = await ctx.volume.batch?.record([{ ino: file.ino, dataVersion, set }]) ?? [];
    if (isSet !== true) throw new Error('the mount has refused a batch of part entries');
  }
  await files.setLastEntered(parts.at(-1)?.id ?? '');
  await files.update(() => ({ ...NO_CHAIN, next: next + count }));
}

async function addOldContainers(ctx: Context, folder: string, count: number): Promise<void> {
  const [now, mtime] = [ctx.now(), { sec: 0, nsec: 0 }];
  await forEachLimit(Array.from({ length: count }, (_, i) => i), SETUP_PARALLEL, async (i) => {
    const written = now - (count - i) * PART_INTERVAL_MS;
    const id = newContainerId(written, ctx.random);
    const writer = new ContainerWriter(String(id), mtime);
    async function* chunks(): AsyncGenerator<Uint8Array> {
      const member = { path: Buffer.from(`old${i}`), size: 1, mode: 0, uid: 0, gid: 0, mtime };
      writer.confirm(yield* writer.add(member, [Buffer.from('x')]));
      yield* writer.finish();
    }
    const key = newContainerKey(id, ctx.random);
    fs.writeFileSync(join(folder, key), await collect(chunks()));
    if (i >= Number(opts.ledgers)) return;
    await createLedgerFile(ctx.volume, id);
    await using ledger = await ctx.volume.openPath(ledgerPath(id));
    if (ledger === null) throw new Error(`ledger ${id} is missing`);
    await ledger.setXattr(wantName(TARGET), encodeJson({}));
    await ledger.setXattr(objectName('copy', { target: TARGET, key }), encodeCopy({
      size: writer.stored.size, sha256: writer.stored.sha256, gaps: [], cold: false, written,
      verified: now }));
    for (const fact of [DONE, DEAD]) await setFact(ctx, ledger, fact);
  });
}

class Archive {
  readonly site = new Site();
  readonly costs = new Map<string, Cost[]>();
  private readonly counts: Counts = { requests: 0, listed: 0, dirents: 0 };
  private ctx!: Context;
  private keeper!: Keeper;
  private readonly opened: AsyncDisposable[] = [];
  private fileNr = 0;

  constructor(readonly size: number) {}

  async create(): Promise<void> {
    const { site, counts } = this;
    const folder = join((await site.create(0)).rig.dir, 'target');
    const volume = await openMountedVolume(site.rig.mnt);
    this.opened.push(volume);
    const [clock, random, io] = [realClock, realRandom, countingIo(counts)];
    const effects = { volume, clock, random, process: { host: 'bench', pid: process.pid },
      log: makeLog('warn', (_, text) => { console.error(text); }),
      index: { scratch: realScratch } };
    await using setup = await Context.open({ ...effects,
      openTarget: (spec) => openTarget(spec, { clock, random, io: realTargetIo }) });
    await setup.state.setPolicy(await permitChange(setup,
      { command: 'policy', text: `${setup.policyText}keep: 3650d\n`, acceptsLoss: false }));
    for (const dir of ['c', 'n']) fs.mkdirSync(join(folder, dir), { recursive: true });
    await addOldParts(setup, folder, this.size);
    await addOldContainers(setup, folder, this.size);
    this.ctx = await Context.open({ ...effects,
      openTarget: (spec) => counting(openTarget(spec, { clock, random, io }), counts) });
    this.opened.push(this.ctx);
    this.keeper = new Keeper(this.ctx);
    await this.keeper.writeCatalogue(0);
    execFileSync('sync', ['--file-system', folder]);
  }

  async writeAndDelete(): Promise<void> {
    const { ctx } = this;
    const path = this.newFile();
    const { ino } = fs.statSync(path, { bigint: true });
    const write = await this.measure('write', async () => {
      await ctx.state.settle(ctx.clock);
      await copyNow(ctx, [ino]);
      await this.keeper.writeCatalogue(0);
      const result = await releaseFile(ctx, new StageService(ctx), ino, await Evidence.gather(ctx));
      if (result.outcome !== 'released') throw new Error(`not released: ${result.reason}`);
      await ctx.volume.sync();
    });
    const id = await this.containerOf(ino);
    fs.rmSync(path);
    await this.keeper.writeCatalogue(0);
    const removal = await this.measure('delete', () => this.deleteContainer(id));
    this.add('write and delete', { ms: write.ms + removal.ms, cpuMs: write.cpuMs + removal.cpuMs });
  }

  async commands(): Promise<void> {
    const path = this.newFile();
    for (const command of ['copy', 'release']) {
      this.add(`archive ${command}`, await this.site.archive(command, path));
    }
    this.site.expectOffline(path, true);
  }

  /** The first round is that of a new agent. */
  async keeperStep(step: 'catalogue' | 'index', round: number): Promise<void> {
    const { keeper } = this;
    this.newFile();
    await keeper.writeCatalogue(0);
    await this.measure(`${step} step${round === 0 ? ', first' : ''}`,
      () => (step === 'index' ? keeper.updateIndex() : keeper.maintainCatalogue(false)));
  }

  async sweep(): Promise<void> {
    await this.measure('sweep', async () => {
      const merger = new Merger(this.ctx, () => Promise.resolve());
      const onSettled = merger.offer.bind(merger);
      if (await sweep(this.ctx, { onSettled }) > 0) throw new Error('the sweep has failed');
    });
  }

  async end(): Promise<void> {
    for (const each of this.opened.reverse()) await each[Symbol.asyncDispose]();
    await this.site.end();
  }

  private newFile(): string {
    const path = this.site.path(`file${this.fileNr++}`);
    fs.writeFileSync(path, randomBytes(SMALL_BYTES));
    return path;
  }

  private async containerOf(ino: bigint): Promise<bigint> {
    await using file = await this.ctx.volume.open(ino);
    return (file && await readRecords(file))?.[0]?.segments[0]?.container ?? 0n;
  }

  /** The sweep's steps for a container that is alone in its group, and dead for `keep`. */
  private async deleteContainer(id: bigint): Promise<void> {
    const { ctx } = this;
    const target = ctx.targets.get(TARGET);
    await using ledger = await ctx.volume.openPath(ledgerPath(id));
    const copy = ledger && (await readLedgerOf(ledger, id)).copies[0];
    if (ledger === null || copy == null || !await target.isReachable('read') ||
      ((await ctx.catalogue.survey()).targets.get(TARGET)?.seq ?? 0n) === 0n) {
      throw new Error(`container ${id} cannot be deleted`);
    }
    await ctx.volume.sync();
    await deleteObject(target, copy.key, true);
    for (const fact of ['copy', 'bad', 'old'] as const) {
      await ledger.removeXattr(objectName(fact, copy));
    }
    await ctx.volume.unlink(ledgerPath(id));
  }

  private async measure(step: string, work: () => Promise<unknown>): Promise<Cost> {
    Object.assign(this.counts, { requests: 0, listed: 0, dirents: 0 });
    const [startMs, cpu] = [performance.now(), process.cpuUsage()];
    await work();
    const { user, system } = process.cpuUsage(cpu);
    const cost = { ms: performance.now() - startMs, cpuMs: (user + system) / 1000, ...this.counts };
    this.add(step, cost);
    return cost;
  }

  private add(step: string, cost: Cost): void {
    this.costs.set(step, [...this.costs.get(step) ?? [], cost]);
  }
}

async function inTurns(archives: readonly Archive[], rounds: number,
  step: (archive: Archive, round: number) => Promise<void>): Promise<void> {
  for (let round = 0; round < rounds; round++) {
    const order = round % 2 === 0 ? archives : [...archives].reverse();
    for (const archive of order) await step(archive, round);
  }
}

function report(archives: readonly Archive[]): string {
  const rows = [['step', 'size', 'ms', 'CPU ms', 'requests', 'listed', 'dirents', 'ratio', '']];
  for (const [step, youngest] of archives[0]?.costs ?? []) {
    for (const [i, { size, costs }] of archives.entries()) {
      const typical = (key: keyof Cost, all = costs.get(step) ?? []): number =>
        median(all.map((cost) => cost[key] ?? NaN));
      const figures = (['ms', 'cpuMs', 'requests', 'listed', 'dirents'] as const)
        .map((key) => (Number.isNaN(typical(key)) ? '' : typical(key).toFixed(0)));
      const ratio = typical('ms') / typical('ms', youngest);
      rows.push([step, String(size), ...figures, i === 0 ? '' : ratio.toFixed(2),
        step === 'write and delete' && ratio > RATIO_MAX ? 'missed' : '']);
    }
  }
  return columns(rows);
}

const CONTEXT = new Map<string, [number, Parameters<typeof inTurns>[2]]>([
  ['commands', [CONTEXT_ROUNDS, (archive) => archive.commands()]],
  ['keeper', [1 + CONTEXT_ROUNDS, (archive, round) => archive.keeperStep('catalogue', round)]],
  ['index', [1 + CONTEXT_ROUNDS, (archive, round) => archive.keeperStep('index', round)]],
  ['sweep', [1, (archive) => archive.sweep()]],
]);
const context = opts.context.split(',').filter((name) => name !== '')
  .map((name) => CONTEXT.get(name) ?? refuse(`no step '${name}'`));
const missing = skipWithoutFuse();
if (missing !== false) refuse(missing);
failOnSignal();
const archives = opts.sizes.split(',').map((size) => new Archive(Number(size)));
try {
  for (const archive of archives) {
    const seconds = Math.round(await asyncDurationMs(() => archive.create()) / 1000);
    console.error(`setup of ${archive.size}: ${seconds} s`);
  }
  await inTurns(archives, WARMUP_ROUNDS, (archive) => archive.writeAndDelete());
  for (const { costs } of archives) costs.clear();
  await inTurns(archives, Number(opts.rounds), (archive) => archive.writeAndDelete());
  for (const [rounds, step] of context) await inTurns(archives, rounds, step);
} finally {
  console.log(report(archives));
  for (const archive of archives) await archive.end();
}
