/**
 * An archive on two targets in memory, written by hand and not by the agent, and `restore` and
 * `rebuild` on it. Waiting takes no real time.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import type { Test } from 'tap';
import { TABLE_PREFIX } from '../../../host/archiver/catalogue/index/table.js';
import type { InodeLine, Xattr } from '../../../host/archiver/catalogue/line.js';
import { encodeLine } from '../../../host/archiver/catalogue/line.js';
import { parsePartKey } from '../../../host/archiver/catalogue/part.js';
import { PartStore } from '../../../host/archiver/catalogue/part_store.js';
import { ContainerWriter } from '../../../host/archiver/format/container.js';
import type { StoredCopy } from '../../../host/archiver/format/container_repack.js';
import { repack } from '../../../host/archiver/format/container_repack.js';
import type { IndexLimits, IndexerDeps } from '../../../host/archiver/catalogue/index/indexer.js';
import { updateIndex } from '../../../host/archiver/catalogue/index/indexer.js';
import { encodeCopy, ledgerDir, objectName } from '../../../host/archiver/state/ledger.js';
import { parsePolicy } from '../../../host/archiver/policy/parser.js';
import type { FileRecord, Segment } from '../../../host/archiver/state/record.js';
import { encodeRecord, recordName } from '../../../host/archiver/state/record.js';
import { listVersions } from '../../../host/archiver/restore/path_versions.js';
import type { Rebuilt } from '../../../host/archiver/recovery/rebuild.js';
import { rebuild } from '../../../host/archiver/recovery/rebuild.js';
import type { RecoveryEffects, RecoveryOptions } from '../../../host/archiver/restore/recovery.js';
import { Recovery } from '../../../host/archiver/restore/recovery.js';
import type { Report } from '../../../host/archiver/restore/report.js';
import { pathOf } from '../../../host/archiver/restore/report.js';
import type { RestoreOptions, Restored, Source } from '../../../host/archiver/restore/restore.js';
import { restore } from '../../../host/archiver/restore/restore.js';
import type { Level } from '../../../host/archiver/restore/tree_rules.js';
import { TreeWriter } from '../../../host/archiver/restore/tree_writer.js';
import type { Leaf } from '../../../host/archiver/restore/versions.js';
import { MARKER_KEY } from '../../../host/archiver/targets/marker.js';
import type { Target } from '../../../host/archiver/targets/target.js';
import { collect } from '../../../host/archiver/targets/target.js';
import { Stop } from '../../../host/archiver/stop.js';
import type { Volume } from '../../../host/archiver/volume/volume.js';
import { encodePath } from '../../../host/env/os/path_bytes.js';
import { realRandom } from '../../../host/env/random.js';
import { silentLog } from '../../../host/observe/log.js';
import { tempDir } from '../../lib/shared.js';
import { SimClock } from '../../lib/simclock.js';
import { ARCHIVE, DIR, FILE, ROOT, inode, keyOf, line, part } from '../catalogue/crafted.js';
import { memoryScratch } from '../catalogue/oracle.js';
import type { StoredObject } from '../memory_target.js';
import { MemoryTarget } from '../memory_target.js';
import { SimCluster } from '../sim_cluster.js';
import { simRoot } from '../sim_tree.js';
import type { SimVolume } from '../sim_volume.js';
import { CountingTarget } from './counting_target.js';

const STATE_INO = 1_000_000;

export const xattr = (name: string, value: string | Buffer): Xattr =>
  ({ name: Buffer.from(name), value: Buffer.from(value) });

export function recordOf(version: number, segment: Segment, more: Partial<FileRecord> = {}): Xattr {
  const record = { version: BigInt(version), generation: 0, size: segment.length,
    dataSeq: BigInt(version), segments: [segment], ...more };
  return xattr(recordName(record), encodeRecord(record));
}

/** The line of a file whose data_seq and mtime in seconds equal its version. */
export function file(ino: number, links: [number, string][], version: number, size: number,
  xattrs: Xattr[] = [], more: Partial<InodeLine> = {}): string {
  const n = BigInt(version);
  return encodeLine(inode(ino, FILE, links, { version: n, dataSeq: n, mtime: n * 1_000_000_000n,
    crtime: BigInt(ino), size: BigInt(size), xattrs, ...more }));
}

export const archived = (ino: number, links: [number, string][], segment: Segment,
  more: Partial<InodeLine> = {}): string =>
  file(ino, links, 1, segment.length, [recordOf(1, segment), ...more.xattrs ?? []],
    Object.fromEntries(Object.entries(more).filter(([key]) => key !== 'xattrs')));

/** `PATH KIND` of each problem, and `PATH older NEWER` of each older file. */
export function findings({ report }: { report: Report }): string[] {
  return [...report.problems.map(({ path, kind }) => `${path} ${kind}`),
    ...report.older.map(({ path, newer }) => `${path} older ${newer}`)].sort();
}

export const sourceOf = (shown: string): Source =>
  ({ shown, existing: 0, names: shown.split('/').filter(Boolean).map(encodePath) });

/** Every part is indexed at once, in trees of several levels. */
export const EAGER_INDEX = { catalogueBytes: 0, pendingParts: 1, ageMs: 0, mergeTables: 3,
  blockChars: 600 };

class InstantClock extends SimClock {
  override sleep(delayMs: number): Promise<void> {
    return this.advance(delayMs);
  }
}

export interface Options extends RecoveryOptions {
  /** Those in the policy. */
  targets?: string[];
  /** They count as tapes. */
  isSequential?: boolean;
  overwrite?: boolean;
  /** Replaces arguments of `restore`. */
  args?: Partial<RestoreOptions>;
  effects?: Partial<RecoveryEffects>;
  /** The volume of `rebuild`; by default a new one. */
  volume?: SimVolume;
  /** Called for each path that `rebuild` creates, except directories. */
  onLeaf?: () => void;
}

export class Archive {
  readonly clock = new InstantClock();
  readonly near = new MemoryTarget('near');
  readonly far: MemoryTarget;
  readonly counted: Record<string, CountingTarget>;
  readonly dir: string;
  /** Standard error of the last command. */
  err = '';
  /** The xattrs of the ledgers. The next part has those in `unwritten`. */
  readonly ledgers = new Map<bigint, Xattr[]>();
  readonly unwritten = new Set<bigint>();
  private readonly stored = new Map<bigint, StoredCopy & { bytes: Buffer }>();
  /** The number of the last part. */
  parts = 0;

  constructor(t: Test, isFarCold = false) {
    const { dir, remove } = tempDir('restore');
    t.teardown(remove);
    this.dir = dir;
    this.far = new MemoryTarget('far', isFarCold);
    this.counted = { near: new CountingTarget(this.near), far: new CountingTarget(this.far) };
    this.putWarm(MARKER_KEY, Buffer.from(JSON.stringify({ format: 1, archive: ARCHIVE })));
  }

  /** Stores a container and notes its ledger. @returns a segment for each of the contents */
  async pack<T extends (string | Buffer)[]>(targets: MemoryTarget[], ...contents: T):
  Promise<{ [K in keyof T]: Segment }> {
    const container = BigInt(this.stored.size + 1);
    const mtime = { sec: 0, nsec: 0 };
    const writer = new ContainerWriter(String(container), mtime);
    const segments: Segment[] = [];
    const bytes = await collect((async function* () {
      for (const [i, data] of contents.map((each) => Buffer.from(each)).entries()) {
        const placed = yield* writer.add({ path: Buffer.from(`m${i}`), size: data.length,
          mode: 0, uid: 0, gid: 0, mtime }, [data]);
        writer.confirm(placed);
        const { offset: at, length, sha256 } = placed;
        segments.push({ offset: 0, length, container, at, sha256 });
      }
      yield* writer.finish();
    })());
    this.stored.set(container,
      { bytes, size: bytes.length, sha256: writer.stored.sha256, gaps: [] });
    for (const target of targets) await this.copy(container, target, '00');
    return segments as { [K in keyof T]: Segment };
  }

  /** Stores another copy; with `only`, a repacked one. */
  async copy(id: bigint, target: MemoryTarget, suffix: string, only?: Segment[]): Promise<void> {
    const whole = this.stored.get(id) as StoredCopy & { bytes: Buffer };
    let stored: StoredCopy = whole;
    const key = `c/${id}.${suffix}.tar`;
    await target.put(key, only === undefined ? [whole.bytes] : (async function* () {
      const source = (async function* () { yield whole.bytes; })();
      stored = yield* repack(source, whole, only.map(({ at, length }) => ({ offset: at, length })));
    })());
    this.ledgers.set(id, [...this.ledgers.get(id) ?? [],
      xattr(objectName('copy', { target: target.name, key }),
        encodeCopy({ ...stored, cold: target.cold, written: 0, verified: 0 }))]);
    this.unwritten.add(id);
  }

  /** Writes the next part, with the root and the changed ledgers. */
  part(lines: string[],
    o: Parameters<typeof part>[2] & { targets?: MemoryTarget[] } = {}): void {
    const ledgers = [...this.unwritten].flatMap((id) => {
      const dir = STATE_INO + 2 + Number(id & 0xffn);
      return [line(dir, DIR, [[STATE_INO + 1, ledgerDir(id).slice(-2)]]),
        line(Archive.ledgerIno(id), FILE, [[dir, String(id)]],
          { xattrs: this.ledgers.get(id) ?? [] })];
    });
    this.unwritten.clear();
    const bytes = part(++this.parts, [ROOT, line(STATE_INO, DIR, [[1, '.scoutfs-archive']]),
      line(STATE_INO + 1, DIR, [[STATE_INO, 'containers']]), ...ledgers, ...lines],
    o);
    this.putWarm(keyOf(this.parts), bytes, o.targets);
  }

  static ledgerIno(id: bigint): number {
    return STATE_INO + 1000 + Number(id);
  }

  /** Restores into `to`, which is emptied first unless `keep` is set. */
  async restore(paths: string | string[], o: Options & { keep?: boolean } = {}): Promise<Restored> {
    const to = join(this.dir, 'to');
    if (o.keep !== true) fs.rmSync(to, { recursive: true, force: true });
    fs.mkdirSync(to, { recursive: true });
    await using recovery = await this.open(o);
    const sources = [paths].flat().map(sourceOf);
    return await restore(recovery, { sources, isList: Array.isArray(paths), to,
      overwrite: o.overwrite ?? false, mount: null, ...o.args });
  }

  async versions(path: string, o: Options = {}): ReturnType<typeof listVersions> {
    await using recovery = await this.open(o);
    return await listVersions(recovery, sourceOf(path), null);
  }

  /** Runs the keeper's update of the index. */
  index(limits: Partial<IndexLimits> = {}, more: Partial<IndexerDeps> = {}, verify = false):
  ReturnType<typeof updateIndex> {
    return updateIndex({
      random: realRandom, log: silentLog, stop: new Stop(this.clock), now: () => 0,
      checkOwner: async () => undefined,
      catalogue: { list: () => PartStore.list([this.near, this.far], ARCHIVE),
        fullTargets: async () => [] }, ...more,
    }, memoryScratch, verify, { ...EAGER_INDEX, ...limits });
  }

  tables(target = this.near): string[] {
    return [...target.objects.keys()].filter((key) => key.startsWith(TABLE_PREFIX));
  }

  async withoutIndex<T>(work: () => Promise<T>): Promise<T> {
    const hidden = [this.near, this.far].flatMap((target) =>
      this.tables(target).map((key) => ({ target, key, object: target.objects.get(key) })));
    for (const { target, key } of hidden) target.objects.delete(key);
    return work().finally(() => {
      for (const { target, key, object } of hidden) target.objects.set(key, object as StoredObject);
    });
  }

  /** The keys of the parts that the last command has read. */
  get partsRead(): string[] {
    return Object.values(this.counted).flatMap(({ gets }) => gets)
      .filter((key) => parsePartKey(key) !== null);
  }

  /** The files that `restore` has written. */
  files(): Record<string, string> {
    const to = join(this.dir, 'to');
    return Object.fromEntries(fs.readdirSync(to, { recursive: true, encoding: 'utf8' })
      .filter((path) => fs.lstatSync(join(to, path)).isFile())
      .map((path) => [path, fs.readFileSync(join(to, path), 'utf8')]));
  }

  stat(path: string): fs.Stats {
    return fs.lstatSync(join(this.dir, 'to', path));
  }

  /** Rebuilds a simulated volume, and records the chosen versions. */
  async rebuild(o: Options = {}): Promise<Rebuilt & { leaves: Map<string, Leaf>; volume: Volume }> {
    const volume = o.volume ?? new SimCluster(this.clock).mount().volume();
    const leaves = new Map<string, Leaf>();
    await using recovery = await this.open(o);
    const { leaf: create } = TreeWriter.prototype as { leaf: (...args: [Level, Leaf]) => Promise<void> };
    TreeWriter.prototype.leaf = function (level, leaf) {
      o.onLeaf?.();
      const path = pathOf({ parent: level.place, name: leaf.name.toString('latin1') });
      if (leaf.refusal === null) leaves.set(path, leaf);
      return create.call(this, level, leaf);
    };
    const result = await rebuild(recovery, volume, Archive.policy(o), simRoot(volume))
      .finally(() => { TreeWriter.prototype.leaf = create; });
    return { ...result, leaves, volume };
  }

  private static policy({ targets = ['near', 'far'], isSequential }: Options): string {
    const kind = isSequential === true ? 'sequential: true, command' : 'folder';
    const specs = targets.map((name) => `${name}: {${kind}: /${name}, parallel: 1}`);
    return `targets: {${specs.join(', ')}}\n`
      + `rules: [{match: "**/*.tmp", copies: []}, {copies: [${targets.join(', ')}]}]\n`;
  }

  open(o: Options): Promise<Recovery> {
    this.err = '';
    for (const target of Object.values(this.counted)) target.reset();
    return Recovery.open({
      clock: this.clock, random: realRandom, scratch: memoryScratch,
      openTarget: ({ name }) => this.counted[name]?.io as Target,
      err: (text) => { this.err += `${text}\n`; }, ...o.effects,
    }, parsePolicy(Buffer.from(Archive.policy(o)), 'policy'), null, o);
  }

  private putWarm(key: string, bytes: Buffer, targets = [this.near, this.far]): void {
    for (const target of targets) target.objects.set(key, { bytes, state: 'warm' });
  }
}
