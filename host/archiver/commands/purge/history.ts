/**
 * Finds out from the catalogue which members of the containers are the history of a path.
 *
 *   timeline --all paths--> sightings, by file --> members, by container
 *
 * Invariants
 *   - a file is purged if it no longer exists, and one of its last names was at or below the path.
 *     That includes its versions under earlier names.
 *   - an inode number identifies a file only within one branch of the catalogue
 *   - files share a member after `rebuild` or `restore --released`. The one that was seen last
 *     decides.
 *
 * Paths have one character per byte.
 */
import type { Scratch } from '../../../env/scratch.js';
import { errnoError } from '../../../observe/errors.js';
import { groupBy } from '../../../util/async.js';
import { joinSorted } from '../../../util/join.js';
import { U64Set } from '../../../util/u64_set.js';
import type { InodeLine } from '../../catalogue/line.js';
import type { PartStore, ReadFailure } from '../../catalogue/part_store.js';
import { recordsOf } from '../../catalogue/records.js';
import type { PathHistory } from '../../catalogue/timeline.js';
import { Timeline, entryOf } from '../../catalogue/timeline.js';
import type { FoundMember } from '../../format/container_repack.js';
import { segmentPath } from '../../format/container.js';
import { latin1 } from '../../format/tar.js';
import { SpillMap } from '../../spill/spill_map.js';
import { SpillTable, containerPrefix } from '../../spill/spill_table.js';
import { containerOfPath, containerTimeMs, targetOfCopyName } from '../../state/ledger.js';
import type { MemberRange, Segment } from '../../state/record.js';
import type { Context } from '../../store/context.js';

/** The `end` of a file that exists. */
const NO_END = Number.MAX_SAFE_INTEGER;

export interface ListedMember extends MemberRange {
  sha256: string;
  /** `moved`: it has been at the path, and belongs to a file elsewhere. */
  fate: 'purged' | 'moved' | 'other';
  /** A name of a purged version; otherwise the last name of its file. */
  path: string;
  /** The index of the first part without its file. */
  end: number;
}

/** A file under one name, up to the part with the index `end`. */
interface Sighting {
  path: string;
  end: number;
  segments: [container: string, at: number, length: number, sha256: string][];
}

/** `formerTarget` had a copy of the container, and is not in the policy. */
type Entry = ListedMember | { formerTarget: string };

/** Also where they were before a merge. */
function segmentsOf(inode: InodeLine): Segment[] {
  return recordsOf(inode).flatMap(({ segments, was }) =>
    segments.flatMap((segment) => (was ? [segment, { ...segment, ...was }] : segment)));
}

/** @param claims one for each file that has the member */
function decide(claims: readonly ListedMember[]): ListedMember {
  const last = claims.reduce((a, b) =>
    (b.end > a.end || (b.end === a.end && b.fate === 'purged') ? b : a));
  const isMoved = last.fate === 'other' && claims.some(({ fate }) => fate !== 'other');
  return isMoved ? { ...last, fate: 'moved' } : last;
}

/** The unexpired parts. One that may be intact can show that a file was moved, so it is needed. */
async function retainedStore(ctx: Context): Promise<PartStore> {
  const { store, parts, isComplete } = await ctx.catalogue.retainedParts();
  const unreadable = (why: string): Error => errnoError('EAGAIN',
    `the catalogue cannot be read completely: ${why}; try again when that is fixed`);
  if (!isComplete) throw unreadable(store.unreachable.join('; '));

  const retained = new Set(parts);
  const reader = ctx.catalogue.skippingUnreadable(store);
  return store.withReader(async (part, onFailure) => {
    ctx.stop.check();
    if (!retained.has(part)) return null;
    const failures: ReadFailure[] = [];
    const contents = await reader.read(part, (failure) => failures.push(failure));
    const outage = failures.find(({ corrupt }) => !corrupt);
    if (contents === null && outage !== undefined) throw unreadable(outage.message);
    failures.forEach(onFailure);
    return contents;
  });
}

export class PurgeHistory implements AsyncDisposable {
  /** The number of the newest part that has the path; null if none has. */
  lastPart: number | null = null;
  /** Those with a member of a purged file. */
  readonly containers = new U64Set();
  private readonly entries: SpillTable;
  /** By inode number and by earlier name of the purged files: when they were gone. */
  private readonly goneMs: SpillMap<number>;

  constructor(private readonly ctx: Context, private readonly path: string) {
    this.entries = new SpillTable(ctx.spill);
    this.goneMs = new SpillMap(ctx.spill);
  }

  /** @throws EAGAIN */
  async read(scratch: Scratch): Promise<void> {
    const { ctx } = this;
    await using timeline = await Timeline.load(await retainedStore(ctx), scratch,
      { warn: (message) => { ctx.log.warn(message); } });
    await using sightings = new SpillTable(ctx.spill);
    const root = await timeline.lookup([]);
    if (root !== null) await this.walk(timeline, root, '', sightings);

    const fileOf = (line: string): string => line.slice(0, line.indexOf('{'));
    for await (const [lines = []] of joinSorted([sightings.drain()], fileOf)) {
      const file = fileOf(lines[0] ?? '');
      const [, ino = '', crtime = ''] = file.split(' ');
      await this.addFile(timeline, BigInt(ino), BigInt(crtime),
        lines.map((line) => JSON.parse(line.slice(file.length)) as Sighting));
    }
  }

  async of(id: bigint): Promise<{ members: ListedMember[]; formerTargets: Set<string> }> {
    const claims: ListedMember[] = [];
    const formerTargets = new Set<string>();
    for await (const line of this.entries.scan(containerPrefix(id))) {
      const entry = JSON.parse(line) as Entry;
      if ('formerTarget' in entry) formerTargets.add(entry.formerTarget);
      else claims.push(entry);
    }
    return { members: [...groupBy(claims, ({ at }) => at).values()].map(decide), formerTargets };
  }

  /** Whether a member that the catalogue does not list is purged, according to its tar header. */
  async matches(id: bigint, { path, ino }: Pick<FoundMember, 'path' | 'ino'>): Promise<boolean> {
    const offset = /\.segment\/(\d{20})$/.exec(path)?.[1];
    const isSegment = offset !== undefined &&
      path === latin1(segmentPath(Buffer.from(this.path, 'latin1'), BigInt(offset)));
    if (isSegment || this.includes(path)) return true;

    for (const key of [`name ${path}`, `inode ${ino ?? ''}`]) {
      if (containerTimeMs(id) <= (await this.goneMs.get(key) ?? -1)) return true;
    }
    return false;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.entries[Symbol.asyncDispose]();
    await this.goneMs[Symbol.asyncDispose]();
  }

  private includes(path: string): boolean {
    return path === this.path || path.startsWith(`${this.path}/`);
  }

  private add(id: bigint, entry: Entry): Promise<void> {
    return this.entries.add(containerPrefix(id) + JSON.stringify(entry));
  }

  private async walk(timeline: Timeline, parent: PathHistory, prefix: string,
    sightings: SpillTable): Promise<void> {
    for await (const child of timeline.children(parent)) {
      this.ctx.stop.check();
      const path = prefix + latin1(child.name);
      if (path === this.path) this.lastPart = timeline.parts[child.last.to - 1]?.number ?? null;

      const ledgerId = containerOfPath(path);
      for (const span of child.spans.filter(({ directory }) => directory === 0)) {
        const { inode } = entryOf(span);
        if (ledgerId !== null) {
          await this.addLedger(ledgerId, inode);
          continue;
        }
        const sighting: Sighting = { path, end: span.to,
          segments: segmentsOf(inode).map((s) => [String(s.container), s.at, s.length, s.sha256]) };
        await sightings.add([timeline.branches[span.from], inode.ino, inode.crtime,
          JSON.stringify(sighting)].join(' '));
      }
      if (child.directories.length > 0) await this.walk(timeline, child, `${path}/`, sightings);
    }
  }

  /** After `forget`, only the catalogue shows that a target had a copy. */
  private async addLedger(id: bigint, { xattrs }: InodeLine): Promise<void> {
    for (const formerTarget of xattrs.flatMap(({ name }) => targetOfCopyName(latin1(name)) ?? [])) {
      if (this.ctx.targets.find(formerTarget) === undefined) await this.add(id, { formerTarget });
    }
  }

  private async addFile(timeline: Timeline, ino: bigint, crtimeNs: bigint,
    sightings: readonly Sighting[]): Promise<void> {
    let last = sightings.reduce((a, b) => (b.end > a.end ? b : a));
    const inside = sightings.filter(({ path }) => this.includes(path));
    // The catalogue may not have its rename yet.
    if (inside.length > 0 && last.end === timeline.parts.length) {
      const path = await this.presentName(ino, crtimeNs);
      if (path !== null) last = { path, end: NO_END, segments: [] };
    }

    const { end } = last;
    let fate: ListedMember['fate'] = inside.length > 0 ? 'moved' : 'other';
    if (inside.some((each) => each.end === end)) fate = 'purged';

    const added = new Set<string>();
    // The plan shows the names outside the path, which the administrator may not expect.
    const outside = sightings.filter(({ path }) => !this.includes(path));
    for (const sighting of [...outside, ...inside]) {
      const { path } = fate === 'purged' ? sighting : last;
      for (const [id, at, length, sha256] of sighting.segments) {
        if (added.has(`${id} ${at}`)) continue;
        added.add(`${id} ${at}`);
        if (fate === 'purged') this.containers.add(BigInt(id));
        await this.add(BigInt(id), { at, length, sha256, fate, path, end });
      }
    }
    if (fate !== 'purged') return;

    const note = async (key: string, part: number): Promise<void> => {
      if (await this.goneMs.get(key) !== undefined) return;
      await this.goneMs.set(key, timeline.parts[part]?.timeMs ?? this.ctx.now());
    };
    await note(`inode ${ino}`, end);
    for (const sighting of outside) await note(`name ${sighting.path}`, sighting.end);
  }

  private async presentName(ino: bigint, crtimeNs: bigint): Promise<string | null> {
    const { volume } = this.ctx;
    await using file = await volume.open(ino);
    if (file?.posix.type !== 'file' || (await file.stat()).crtimeNs !== crtimeNs) return null;
    const [path] = await volume.paths(ino, 1);
    return path === undefined ? null : latin1(path);
  }
}
