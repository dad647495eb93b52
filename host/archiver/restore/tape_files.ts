/**
 * Creates the files whose data is on tape after the walk, in tape order. Their further names and
 * the attributes of the directories above them follow, in the order of the walk.
 *
 * A file with several segments stays open, without a name, until the last one has arrived.
 *
 * Invariants
 *   - those of `tree_writer.ts`, which decides again about each file when its turn has come
 *   - a directory is used only if its path still leads to the inode that the walk has seen
 *   - nothing that may read from a target is awaited in a slot of one
 */
import { descriptorLimit } from '../../env/os/descriptor_limit.js';
import { Gate } from '../../util/async.js';
import type { InodeLine } from '../catalogue/line.js';
import { Rows, decodeValue, encodeValue } from '../spill/rows.js';
import type { Entry } from '../catalogue/snapshot.js';
import type { Copy } from '../state/ledger.js';
import type { Segment } from '../state/record.js';
import type { TapeCopies } from '../store/fetch.js';
import { isReadError } from '../store/fetch.js';
import type { Located } from '../store/tape_order.js';
import { TapeOrder } from '../store/tape_order.js';
import { rethrowIfFatal } from './fatal_errors.js';
import { ownerOnly } from './older_access.js';
import type { Fetched, Reader } from './reader.js';
import type { Recovery } from './recovery.js';
import type { Packed } from './shared_xattrs.js';
import { SharedXattrs } from './shared_xattrs.js';
import { SpillMap } from '../spill/spill_map.js';
import type { TreeFile } from './tree.js';
import type { ClosedLevel } from './tree_rules.js';
import type { TreeWriter } from './tree_writer.js';
import type { Leaf, Versions } from './versions.js';

/** Files that wait for further segments, each with two descriptors. The rest take another round. */
const OPEN_FILES_MAX = 20_000;
const SPARE_DESCRIPTORS = 512;

type DeferredEntry = Packed<Entry & { nameId: string; isOwnerOnly: boolean }>;

/** One of the `count` segments of a file that are on tape. */
interface Part {
  nr: number;
  level: ClosedLevel;
  entry: DeferredEntry;
  segment: Segment;
  count: number;
}

type Later = { level: ClosedLevel } & ({ entry: DeferredEntry } | { inode: InodeLine });

interface OpenFile {
  /** Null if the writer needs no data after all. */
  opened: Promise<{ file: TreeFile; leaf: Leaf } | null>;
  fetched: Fetched;
  /** Lets the writer continue. @throws its fatal errors */
  finish(): Promise<void>;
  failure?: { error: unknown };
}

interface Deps {
  reader: Reader;
  writer: TreeWriter;
  versions: Versions;
  /** Adds the segments that are not on tape. @throws Problem */
  complete(file: TreeFile, leaf: Leaf, fetched: Fetched): Promise<void>;
}

export class TapeFiles implements AsyncDisposable {
  private order: TapeOrder;
  private readonly later: Rows<[], Later>;
  /** The inodes with several names, of which one is in `order`. */
  private readonly linked: SpillMap<true>;
  private readonly xattrs: SharedXattrs;
  private readonly tapeCopyOf: TapeCopies;
  private readonly adding = new Gate(1);
  private readonly open = new Map<number, OpenFile>();
  /** The incomplete files with several parts: those of this round, and those of the next. */
  private readonly admitted = new Set<number>();
  private readonly postponed = new Set<number>();
  private openMax = 1;
  private files = 0;

  constructor(private readonly recovery: Recovery, private readonly d: Deps) {
    this.order = new TapeOrder(recovery.fetchDeps(), recovery.spill);
    this.later = new Rows(recovery.spill);
    this.linked = new SpillMap(recovery.spill);
    this.xattrs = new SharedXattrs(recovery.spill);
    this.tapeCopyOf = d.reader.tapeCopies();
  }

  async segmentsOnTape({ contents }: Leaf): Promise<{ segment: Segment; copy: Copy }[]> {
    const found = [];
    for (const segment of contents?.record.segments ?? []) {
      const copy = await this.tapeCopyOf(segment);
      if (copy !== null) found.push({ segment, copy });
    }
    return found;
  }

  /** @returns false if it has no data on tape */
  async addFile(level: ClosedLevel, leaf: Leaf): Promise<boolean> {
    const { id, name, nameId, nlink, newest, isOwnerOnly = false } = leaf;
    const parts = await this.segmentsOnTape(leaf);
    if (parts.length === 0) return false;
    const entry = await this.xattrs.pack({ name, nameId, nlink, inode: newest, isOwnerOnly });
    if (nlink > 1 && await this.linked.get(id)) {
      await this.addLater({ level, entry });
      return true;
    }
    if (nlink > 1) await this.linked.set(id, true);
    const nr = this.files++;
    for (const { segment, copy } of parts) {
      const part = encodeValue({ nr, level, entry, segment, count: parts.length });
      await this.adding.run(() => this.order.add(copy, part));
    }
    return true;
  }

  addLater(later: Later): Promise<void> {
    return this.adding.run(() => this.later.add([], later));
  }

  async run(): Promise<void> {
    const { recovery, d: { writer } } = this;
    while (!this.order.isEmpty) {
      this.openMax = recovery.effects.tuning?.openFiles ??
        Math.max(1, Math.min(OPEN_FILES_MAX, (descriptorLimit() - SPARE_DESCRIPTORS) / 2));
      await using round = this.order;
      this.order = new TapeOrder(recovery.fetchDeps(), recovery.spill);
      this.postponed.clear();
      await round.read((object) => this.read(object)).catch(async (error: unknown) => {
        writer.abort(error);
        for (const file of this.open.values()) file.failure = { error };
        await Promise.allSettled([...this.open.values()].map((file) => file.finish()));
        throw error;
      });
    }
    for await (const later of this.later.drain()) {
      await ('inode' in later ? writer.finishDeferred(later.level, later.inode)
        : writer.createDeferred(later.level, await this.leafOf(later.entry)));
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const each of [this.order, this.later, this.linked, this.xattrs]) {
      await each[Symbol.asyncDispose]();
    }
  }

  private async leafOf(entry: DeferredEntry): Promise<Leaf> {
    const leaf = await this.d.versions.leafOf(await this.xattrs.unpack(entry));
    return entry.isOwnerOnly ? ownerOnly(leaf) : leaf;
  }

  private admits({ nr, count }: Part): boolean {
    const { admitted, postponed } = this;
    if (count === 1 || admitted.has(nr)) return true;
    (postponed.has(nr) || admitted.size >= this.openMax ? postponed : admitted).add(nr);
    return admitted.has(nr);
  }

  private async read(object: Located): Promise<void> {
    const { reader } = this.d;
    const [parts, tried] = [[] as Part[], new Set<Part>()];
    for (const item of object.items) {
      const part = decodeValue(item) as Part;
      if (this.admits(part)) parts.push(part);
      else await this.adding.run(() => this.order.add(object, item));
    }
    const write = async (part: Part, data: Uint8Array | AsyncIterable<Uint8Array>):
    Promise<void> => {
      const [open, { segment }, isRetry] = [this.fileOf(part), part, tried.has(part)];
      const { file, leaf } = await open.opened ?? {};
      try {
        // The bytes of a corrupt copy must not remain where this one has a hole.
        const isSparse = !isRetry && leaf?.inode.holes.length !== 0;
        if (file !== undefined) await reader.write(file, data, segment, isSparse);
      } catch (error) {
        if (isReadError(error)) throw error;
        rethrowIfFatal(error);
        open.failure = { error };
      }
      open.fetched.set(segment.offset, undefined);
      if ((leaf?.contents?.record.segments.length ?? 1) === 1) await this.finishIfComplete(part);
    };
    async function* noting(part: Part, data: AsyncIterable<Uint8Array>): typeof data {
      for await (const chunk of data) {
        tried.add(part);
        yield chunk;
      }
    }
    const unfetched = await reader.fetch(parts,
      { write, stream: (part, read) => write(part, noting(part, read())) }, object.position);
    for (const part of parts) {
      const why = unfetched.get(part);
      if (why !== undefined) this.fileOf(part).fetched.set(part.segment.offset, why);
      await this.finishIfComplete(part);
    }
  }

  private async finishIfComplete({ nr, count }: Part): Promise<void> {
    const open = this.open.get(nr);
    if (open?.fetched.size !== count) return;
    this.open.delete(nr);
    this.admitted.delete(nr);
    await open.finish();
  }

  private fileOf({ nr, level, entry }: Part): OpenFile {
    const { d } = this;
    const known = this.open.get(nr);
    if (known !== undefined) return known;
    const opened = Promise.withResolvers<Awaited<OpenFile['opened']>>();
    const arrived: PromiseWithResolvers<void> = Promise.withResolvers();
    const created = this.leafOf(entry).then((leaf) =>
      d.writer.createDeferred(level, leaf, async (file) => {
        opened.resolve({ file, leaf });
        await arrived.promise;
        if (open.failure !== undefined) throw open.failure.error;
        await d.complete(file, leaf, open.fetched);
        return false;
      }));
    void created.catch(() => undefined).then(() => { opened.resolve(null); });
    const open: OpenFile = {
      opened: opened.promise, fetched: new Map(),
      finish() {
        arrived.resolve();
        return created;
      },
    };
    this.open.set(nr, open);
    return open;
  }
}
