/**
 * Finds out from the catalogue which members of the containers are the history of a path.
 *
 *   history --all paths--> sightings, by file --> members, by container
 *
 * Invariants
 *   - a file is purged if it no longer exists, and one of its last names was at or below the path.
 *     That includes its versions under earlier names.
 *   - an inode number or a name identifies a file only for a period (`catalogue/identity.ts`)
 *   - what may be the history of an existing file is kept. What only may be that of a purged file
 *     is kept too, and reported under the name that purges it.
 *   - files share a member after `restore --released`. It is purged only with the file that had it
 *     first, and only if none of them exists.
 *
 * Paths have one character per byte.
 */
import { hash } from 'node:crypto';
import type { Scratch } from '../../../env/scratch.js';
import { errnoError } from '../../../observe/errors.js';
import { U64Set } from '../../../util/u64_set.js';
import type { Identities, Sighting } from '../../catalogue/identity.js';
import {
  byCrtime, contentsOf, endOf, identify, lastNamesOf, lastWrittenNamesOf, startOf,
} from '../../catalogue/identity.js';
import type { InodeLine } from '../../catalogue/line.js';
import { Lineage } from '../../catalogue/lineage.js';
import { numberOfId } from '../../catalogue/part.js';
import type { PartStore, ReadFailure } from '../../catalogue/part_store.js';
import type { CatalogueState } from '../../catalogue/state.js';
import { StateFiles } from '../../catalogue/state.js';
import type { PathHistory, Span } from '../../catalogue/history.js';
import { History, entryOf } from '../../catalogue/history.js';
import type { FoundMember } from '../../format/container_repack.js';
import { segmentPath } from '../../format/container.js';
import { latin1 } from '../../format/tar.js';
import { SpillTable, containerPrefix } from '../../spill/spill_table.js';
import { containerOfPath, containerTimeMs, targetOfCopyName } from '../../state/ledger.js';
import type { MemberRange } from '../../state/record.js';
import type { Context } from '../../store/context.js';
import { typeOf } from '../../volume/file_type.js';
import { STATE_DIR } from '../../volume/state_paths.js';
import { ExistingFiles } from './existing_files.js';
import { PurgeWarnings } from './warnings.js';

/** `moved`: it is related to the path, but is the history of another one. */
type Fate = 'purged' | 'moved' | 'other';

export interface ListedMember extends MemberRange {
  sha256: string;
  fate: Fate;
  /** All names of a purged version; otherwise the last names of the files that keep it. */
  paths: string[];
}

type Header = Pick<FoundMember, 'path' | 'ino'>;

/** One file's use of a member. */
interface Claim extends Omit<ListedMember, 'paths'> {
  path: string;
  /** The index of the first part in which the file has this data. */
  from: number;
  /** The index of the first part without the file. */
  end: number;
  exists: boolean;
}

interface Verdict {
  fate: Fate;
  exists: boolean;
  /** The name under which the file is reported if it is kept. */
  name: string;
}

/** `formerTarget` had a copy of the container, and is not in the policy. */
type Entry = Claim | { formerTarget: string };

const msOf = (timeNs: bigint): number => Number(timeNs / 1_000_000n);

/** @param claims all on one member */
function decide(claims: readonly Claim[]): ListedMember {
  const { at, length, sha256, from } = claims.reduce((a, b) => (b.from < a.from ? b : a));
  const keeping = claims.filter((c) => c.fate !== 'purged' && (c.exists || c.from === from));
  let fate: Fate = claims.every((c) => c.fate === 'other') ? 'other' : 'moved';
  if (keeping.length === 0) fate = 'purged';

  const paths = new Set((fate === 'purged' ? claims : keeping).map(({ path }) => path));
  return { at, length, sha256, fate, paths: [...paths] };
}

/** A table has only short prefixes. */
const prefixOf = (key: string): string => hash('sha256', key, 'base64').slice(0, 20);

/** Closed intervals by key. All additions come before the first lookup. */
class Periods extends SpillTable {
  note(key: string, first: number, last: number): Promise<void> {
    return this.add(`${prefixOf(key)}${first} ${last}`);
  }

  async covers(key: string, value: number): Promise<boolean> {
    if (this.count === 0) return false;
    for await (const line of this.scan(prefixOf(key))) {
      const [first, last] = line.split(' ');
      if (Number(first) <= value && value <= Number(last)) return true;
    }
    return false;
  }
}

/** The span of an interim part also ends if the regular part could not describe the inode. */
function isOpenEnded({ branches, chainStarts }: History, span: Span): boolean {
  const { from, to, change, changedIn } = span;
  const hasLaterLine = changedIn > 0 && chainStarts[changedIn] === chainStarts[from];
  return change !== 'deleted' && (branches[to] !== branches[from] || !hasLaterLine);
}

/** The unexpired parts. One that may be intact can show that a file was moved, so it is needed. */
async function retainedStore(ctx: Context): Promise<PartStore> {
  const { store, parts, isComplete } = await ctx.catalogue.retainedParts();
  const unreadable = (why: string): Error => errnoError('EAGAIN',
    `the catalogue cannot be read completely: ${why}; try again when that is fixed`);
  if (!isComplete) throw unreadable(store.unreachable.join('; '));

  const retained = new Set(parts.map(({ id }) => id));
  const reader = ctx.catalogue.skippingUnreadable(store);
  return store.withReader(async (part, onFailure) => {
    ctx.stop.check();
    if (!retained.has(part.id)) return null;
    const failures: ReadFailure[] = [];
    const contents = await reader.read(part, (failure) => failures.push(failure));
    const outage = failures.find(({ corrupt }) => !corrupt);
    if (contents === null && outage !== undefined) throw unreadable(outage.message);
    failures.forEach(onFailure);
    return contents;
  });
}

/** @param state from before the listing, which lacks the parts that were confirmed later */
async function hasLostPart({ volume }: Context, history: History, state: CatalogueState):
Promise<boolean> {
  if (!history.isComplete) return true;

  await using files = await StateFiles.open(volume);
  const { floor } = await files.read();
  const ids = new Set(history.parts.map(({ id }) => id));
  // A rebuilt volume has no entry for a part that was lost before the rebuild.
  const hasBrokenLink = history.headers.some(({ previous }) =>
    previous !== null && !ids.has(previous) && numberOfId(previous) >= floor);
  if (hasBrokenLink) return true;

  const next = numberOfId(state.head ?? '0') + 1;
  return await files.firstUnlisted({ ...state, floor, next }, (id) => ids.has(id)) !== undefined;
}

export class PurgeHistory implements AsyncDisposable {
  /** The highest number of a part that has the path, in any timeline; null if none has. */
  lastPart: number | null = null;
  /** Those with a member of a purged file. */
  readonly containers = new U64Set();
  private readonly entries: SpillTable;
  /** Since when the path is gone, according to the catalogue. */
  goneMs = 0;
  /** The latest time of any part. With wrong clocks, that need not be the last part. */
  latestPartMs = 0;
  readonly warnings = new PurgeWarnings();
  /** The index of the part that has recorded that. */
  private gonePart: number | null = null;
  /** The indexes of the parts before which a file can have passed through the path unrecorded. */
  private readonly changedParts = new Set<number>();
  /** Spans the times at which a purged file existed, but its inode number is unknown. */
  private readonly unknownInode = { firstMs: Infinity, endMs: 0 };
  /** When the purged files had their inode numbers and earlier names. */
  private readonly aliases: Periods;
  /** When the purged directories had their earlier paths, as times and as indexes of parts. */
  private readonly formerDirs: Periods;
  /** By branch: when its volume got the archive. Earlier inode numbers are another volume's. */
  private readonly volumeSinceMs = new Map<number, number>();
  private readonly existing: ExistingFiles;
  /** A version in an older container is unlisted only because it has expired. */
  private unexpiredSinceMs = 0;

  constructor(private readonly ctx: Context, private readonly path: string) {
    this.entries = new SpillTable(ctx.spill);
    this.aliases = new Periods(ctx.spill);
    this.formerDirs = new Periods(ctx.spill);
    this.existing = new ExistingFiles(ctx);
  }

  /** @throws EAGAIN */
  async read(scratch: Scratch): Promise<void> {
    const { ctx } = this;
    const state = await ctx.catalogue.state();
    const lineage = await Lineage.allTimelines(await retainedStore(ctx));
    await using history = await History.load(lineage, scratch,
      { warn: (message) => { ctx.log.warn(message); } });
    if (await hasLostPart(ctx, history, state)) this.warnings.addIncompleteCatalogue();
    else this.unexpiredSinceMs = history.parts[0]?.timeMs ?? 0;

    await this.existing.open();
    await using file = new SpillTable(ctx.spill);
    await using directory = new SpillTable(ctx.spill);
    this.goneMs = this.endMs(history, 0);
    this.latestPartMs = history.parts.reduce((max, { timeMs }) => Math.max(max, timeMs), 0);
    const root = await history.lookup([]);
    if (root !== null) await this.walk(history, root, '', { file, directory });
    if (this.gonePart === history.parts.length) this.warnings.addUnrecordedDeletion();

    for await (const [sightings, crtime] of byCrtime<Sighting>(directory)) {
      const { files } = identify(sightings, this.volumeSinceMs);
      for (const each of files) await this.addDirectory(history, each, BigInt(crtime));
    }
    for await (const [sightings, crtime] of byCrtime<Sighting>(file)) {
      await this.addFiles(history, identify(sightings, this.volumeSinceMs), BigInt(crtime));
    }
  }

  async of(id: bigint): Promise<{ members: ListedMember[]; formerTargets: Set<string> }> {
    const claims: Claim[] = [];
    const formerTargets = new Set<string>();
    for await (const line of this.entries.scan(containerPrefix(id))) {
      const entry = JSON.parse(line) as Entry;
      if ('formerTarget' in entry) formerTargets.add(entry.formerTarget);
      else claims.push(await this.mayBeReplaced(entry) ? { ...entry, fate: 'moved' } : entry);
    }
    const byOffset = Map.groupBy(claims, ({ at }) => at);
    return { members: [...byOffset.values()].map(decide), formerTargets };
  }

  /** Of a member that the catalogue does not list, according to its tar header. */
  async judgeUnlisted(id: bigint, header: Header): Promise<Pick<ListedMember, 'fate' | 'paths'>> {
    const { path, ino } = header;
    const fate = await this.fateByNames(id, header);
    const timeMs = containerTimeMs(id);
    const mayBeKept = fate === 'purged' && ino !== null && timeMs >= this.unexpiredSinceMs;
    const name = mayBeKept ? await this.existing.nameOf(ino, timeMs) : null;
    return name === null ? { fate, paths: [path] } : { fate: 'moved', paths: [name] };
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.entries[Symbol.asyncDispose]();
    await this.aliases[Symbol.asyncDispose]();
    await this.formerDirs[Symbol.asyncDispose]();
    await this.existing[Symbol.asyncDispose]();
  }

  private async fateByNames(id: bigint, { path, ino }: Header): Promise<Fate> {
    const offset = /\.segment\/(\d{20})$/.exec(path)?.[1];
    const isSegment = offset !== undefined &&
      path === latin1(segmentPath(Buffer.from(this.path, 'latin1'), BigInt(offset)));
    if (isSegment || this.includes(path)) return 'purged';

    const timeMs = containerTimeMs(id);
    for (const key of [`name ${path}`, `inode ${ino ?? ''}`]) {
      if (await this.aliases.covers(key, timeMs)) return 'purged';
    }
    if (await this.isInFormerDir(path, 'time', timeMs)) return 'moved';

    const { firstMs, endMs } = this.unknownInode;
    const mayBeRelated = (firstMs <= timeMs && timeMs < endMs) ||
      await this.aliases.covers(`time before ${path}`, timeMs);
    if (mayBeRelated) this.warnings.addUnidentified(path);
    return 'other';
  }

  private includes(path: string): boolean {
    return path === this.path || path.startsWith(`${this.path}/`);
  }

  /** A program that saves by rename leaves the earlier versions with a deleted inode. */
  private async mayBeReplaced({ fate, exists, path, end }: Claim): Promise<boolean> {
    return fate === 'other' && !exists && await this.aliases.covers(`part before ${path}`, end);
  }

  private add(id: bigint, entry: Entry): Promise<void> {
    return this.entries.add(containerPrefix(id) + JSON.stringify(entry));
  }

  private async walk(history: History, parent: PathHistory, prefix: string,
    sightings: Record<'file' | 'directory', SpillTable>): Promise<void> {
    for await (const child of history.children(parent)) {
      this.ctx.stop.check();
      const path = prefix + latin1(child.name);
      if (path === this.path) this.noteEnd(history, child);

      const ledgerId = containerOfPath(path);
      for (const span of child.spans) {
        const { inode } = entryOf(span);
        const type = typeOf(inode);
        const branch = history.branches[span.from] ?? 0;
        if (path === STATE_DIR && !this.volumeSinceMs.has(branch)) {
          this.volumeSinceMs.set(branch, msOf(inode.crtime));
        }
        if (this.includes(path)) this.noteChanges(span);
        if (ledgerId !== null) await this.addLedger(ledgerId, inode);
        if (ledgerId !== null || (type !== 'file' && type !== 'directory')) continue;

        const sighting: Sighting = { branch, ino: inode.ino, path, from: span.from, end: span.to,
          chain: history.chainStarts[span.from] ?? 0, isOpenEnded: isOpenEnded(history, span),
          ...span.isSuperseded && { isSuperseded: true }, ...contentsOf(inode) };
        await sightings[type].add(`${inode.crtime} ${JSON.stringify(sighting)}`);
      }
      if (child.directories.length > 0) await this.walk(history, child, `${path}/`, sightings);
    }
  }

  /** After `forget`, only the catalogue shows that a target had a copy. */
  private async addLedger(id: bigint, { xattrs }: InodeLine): Promise<void> {
    for (const formerTarget of xattrs.flatMap(({ name }) => targetOfCopyName(latin1(name)) ?? [])) {
      if (this.ctx.targets.find(formerTarget) === undefined) await this.add(id, { formerTarget });
    }
  }

  /** An abandoned timeline can have the path in parts with later numbers and times. */
  private noteEnd(history: History, { spans, last }: PathHistory): void {
    this.gonePart = last.to;
    this.goneMs = 0;
    for (const { to } of spans) {
      this.lastPart = Math.max(this.lastPart ?? 0, history.parts[to - 1]?.number ?? 0);
      this.goneMs = Math.max(this.goneMs, this.endMs(history, to));
    }
  }

  private noteChanges({ from, to, ending, directory, isNew, change, changedIn }: Span): void {
    if (isNew && directory !== 0) this.changedParts.add(from);
    if (change === 'modified') this.changedParts.add(changedIn);
    if (ending !== 'kept') this.changedParts.add(to);
  }

  private endMs(history: History, to: number): number {
    return history.endMs(to) ?? this.ctx.now();
  }

  /** The earliest time of a change that a part shows. The part before it can be a later one. */
  private startMs({ parts }: History, from: number): number {
    const nowMs = this.ctx.now();
    return Math.min(parts[from - 1]?.timeMs ?? nowMs, parts[from]?.timeMs ?? nowMs);
  }

  /** @param start the first part with the file, which can have had that name since its creation */
  private periodOf(history: History, { from, end, isSplitOff }: Sighting, start: number,
    crtimeNs: bigint): [firstMs: number, lastMs: number] {
    const isFirst = from === start && isSplitOff !== true;
    const firstMs = isFirst ? msOf(crtimeNs) : this.startMs(history, from);
    return [firstMs, this.endMs(history, end)];
  }

  private async addDirectory(history: History, dir: readonly Sighting[], crtimeNs: bigint):
  Promise<void> {
    if (!lastWrittenNamesOf(dir).some(({ path }) => this.includes(path))) return;
    const start = startOf(dir);
    for (const each of dir.filter(({ path }) => !this.includes(path))) {
      await this.formerDirs.note(`part ${each.path}`, each.from, each.end - 1);
      await this.formerDirs.note(`time ${each.path}`,
        ...this.periodOf(history, each, start, crtimeNs));
    }
  }

  private async isInFormerDir(path: string, unit: 'part' | 'time', when: number): Promise<boolean> {
    for (const { index } of path.matchAll(/\//g)) {
      if (await this.formerDirs.covers(`${unit} ${path.slice(0, index)}`, when)) return true;
    }
    return false;
  }

  private async addFiles(history: History, { files, uncertain }: Identities, crtimeNs: bigint):
  Promise<void> {
    const verdicts = new Map<Sighting[], Verdict>();
    for (const file of files) verdicts.set(file, await this.verdictOf(history, file, crtimeNs));

    for (const { earlier, later } of uncertain.toReversed()) {
      const successors = later.flatMap((file) => verdicts.get(file) ?? []);
      const existing = successors.find(({ exists }) => exists);
      const isRelated = successors.some(({ fate }) => fate !== 'other');
      for (const file of earlier) {
        const verdict = verdicts.get(file);
        if (verdict?.fate === 'other' && isRelated) verdict.fate = 'moved';
        if (verdict?.fate !== 'purged' || existing === undefined) continue;
        verdicts.set(file, { ...existing, fate: 'moved' });
        this.warnings.addPossibleSuccessor(existing.name);
      }
    }

    for (const [file, verdict] of verdicts) {
      await this.addClaims(file, verdict);
      if (verdict.fate === 'purged') await this.addAliases(history, file, crtimeNs);
      if (verdict.exists) await this.addExisting(file, verdict.name);

      const hasVanished = verdict.fate === 'other' && !verdict.exists &&
        file.some(({ segments }) => segments.length > 0);
      if (!hasVanished) continue;

      const end = endOf(file);
      if (end === this.gonePart) this.warnings.addVanished(verdict.name, 'deletion');
      else if (this.changedParts.has(end)) this.warnings.addVanished(verdict.name, 'change');
    }
  }

  private async verdictOf(history: History, file: readonly Sighting[], crtimeNs: bigint):
  Promise<Verdict> {
    const last = lastWrittenNamesOf(file);
    const wasInside = file.some(({ path }) => this.includes(path));
    const present = wasInside ? await this.presentName(history, file, crtimeNs) : null;
    const exists = wasInside ? present !== null : endOf(file) === history.parts.length;

    let fate: Fate = wasInside ? 'moved' : 'other';
    for (const { path, end } of last) {
      if (await this.isInFormerDir(path, 'part', end - 1)) fate = 'moved';
    }
    if (!exists && last.some(({ path }) => this.includes(path))) fate = 'purged';
    return { fate, exists, name: present ?? last[0]?.path ?? '' };
  }

  private async addClaims(file: readonly Sighting[], { fate, exists, name }: Verdict):
  Promise<void> {
    const end = endOf(file);
    const added = new Set<string>();
    // By contents, because a merge moves a member for all its files at once.
    const firstParts = new Map<string, number>();
    for (const sighting of file) {
      const path = fate === 'purged' ? sighting.path : name;
      for (const [id, at, length, sha256] of sighting.segments) {
        if (added.has(`${id} ${at} ${path}`)) continue;
        added.add(`${id} ${at} ${path}`);
        const from = firstParts.get(sha256) ?? sighting.from;
        firstParts.set(sha256, from);
        if (fate === 'purged') this.containers.add(BigInt(id));
        await this.add(BigInt(id), { at, length, sha256, fate, path, from, end, exists });
      }
    }
  }

  private async addExisting(file: readonly Sighting[], name: string): Promise<void> {
    for (const { branch, ino } of file) {
      await this.existing.add(this.volumeSinceMs.get(branch) ?? 0, ino, name);
    }
  }

  private async addAliases(history: History, file: readonly Sighting[], crtimeNs: bigint):
  Promise<void> {
    const start = startOf(file);
    for (const sighting of file) {
      const { branch, ino, path } = sighting;
      const [firstMs, lastMs] = this.periodOf(history, sighting, start, crtimeNs);
      const numberedMs = Math.max(firstMs, this.volumeSinceMs.get(branch) ?? 0);
      await this.aliases.note(`inode ${ino}`, numberedMs, lastMs);
      if (sighting.from === start && firstMs < numberedMs) {
        this.unknownInode.firstMs = Math.min(this.unknownInode.firstMs, firstMs);
        this.unknownInode.endMs = Math.max(this.unknownInode.endMs, numberedMs);
      }

      if (this.includes(path)) continue;
      await this.aliases.note(`name ${path}`, firstMs, lastMs);
      await this.aliases.note(`time before ${path}`, 0, firstMs);
      await this.aliases.note(`part before ${path}`, 0, sighting.end);
    }
  }

  /** A lost part ends a branch too, but unlike a rebuild it changes no inode number. */
  private areOtherVolumes(branch: number, other: number): boolean {
    const sinceMs = this.volumeSinceMs.get(branch);
    const otherSinceMs = this.volumeSinceMs.get(other);
    return sinceMs !== undefined && otherSinceMs !== undefined && sinceMs !== otherSinceMs;
  }

  /** The end of a branch is no deletion, and the catalogue may not have a rename yet. */
  private async presentName({ branches }: History, file: readonly Sighting[], crtimeNs: bigint):
  Promise<string | null> {
    const { volume } = this.ctx;
    for (const { ino, path, branch } of lastNamesOf(file).filter((each) => each.isOpenEnded)) {
      await using named = await volume.openPath(Buffer.from(path, 'latin1'));
      if (named?.posix.type === 'file' && (await named.stat()).crtimeNs === crtimeNs) return path;
      if (this.areOtherVolumes(branch, branches.at(-1) ?? 0)) continue;

      await using numbered = await volume.open(BigInt(ino));
      if (numbered?.posix.type !== 'file') continue;
      if ((await numbered.stat()).crtimeNs !== crtimeNs) continue;
      const [name] = await volume.paths(BigInt(ino), 1);
      if (name !== undefined) return latin1(name);
    }
    return null;
  }
}
