/**
 * The six invariants of the archive manager, checked against what the simulated volume and targets
 * see. Nothing here uses the agent's code: containers, records and ledgers are parsed again from
 * the format's description. Only invariant 4 uses the reader of `rebuild`, which is its subject.
 *
 *   1  a released block has a confirmed copy of its bytes on each target of its rule
 *   2  every staged byte is right, and no read fails while a copy is intact
 *   3  an object is written once, and deleted only after nothing has needed it for `keep`
 *   4  every released file can be found again from the targets alone
 *   5  kills and double work lose nothing: records never change, objects are never unknown
 *   6  release, stage, verification and repacking change no xattr of a user's file
 */
import { checkReleasedFiles } from '../catalogue/oracle.js';
import type { MemoryTarget } from '../memory_target.js';
import type { Observer, SimCluster, SimNode } from '../sim_cluster.js';
import { contentsOf, countBlocks, isFile } from '../sim_cluster.js';
import type { SimVolume } from '../sim_volume.js';

const BLOCK = 4096;
const RECORD = /^scoutfs\.hide\.arc\.(\d+)(?:\.(\d+))?$/;
const REFERENCE = /^scoutfs\.hide\.srch\.totl\.arc\.6386275\.\d+\.0$/;
const FACT = /^scoutfs\.hide\.arc\.(put|copy|bad)\.(.+)$/;
const GATEWAY = ['scoutfs.hide.sam_flags', 'scoutfs.hide.srch.arc.queued'];
/** An agent may use a ledger that it has read this long ago. */
const LEDGER_AGE_MS = 1000;

export interface Violation {
  invariant: number;
  text: string;
}

interface Comment {
  ino: string;
  offset: number;
}

interface StoredRecord {
  dataSeq: string;
  segments: unknown[][];
}

interface TarMember {
  ino: bigint;
  offset: number;
  data: Buffer;
}

/** A container as an agent has sent it. */
export interface SentObject {
  target: string;
  key: string;
  container: string;
  bytes: Buffer;
  members: TarMember[];
  /** when it was first read back correctly */
  confirmedMs: number | null;
  /** when it got its `copy` fact */
  recordedMs: number | null;
  badMs: number | null;
  isDeleted: boolean;
}

export interface Rules {
  keepMs: number;
  abandonMs: number;
  /** The targets that must have a copy before a release; null if there must be no release. */
  required(paths: readonly string[], by: SimVolume): string[] | null;
}

function tarMembers(bytes: Buffer): TarMember[] {
  const members: TarMember[] = [];
  let comment: Comment | null = null;
  for (let at = 0; at + 512 <= bytes.length && bytes[at] !== 0;) {
    const size = parseInt(bytes.toString('latin1', at + 124, at + 135), 8);
    const data = bytes.subarray(at + 512, at + 512 + size);
    if (bytes.toString('latin1', at + 156, at + 157) === 'x') {
      const json = /\d+ comment=(.*)\n$/.exec(data.toString('latin1'))?.[1];
      comment = json === undefined ? null : JSON.parse(json) as Comment;
    } else if (comment !== null) {
      members.push({ ino: BigInt(comment.ino), offset: comment.offset, data });
    }
    at += 512 + Math.ceil(size / 512) * 512;
  }
  return members;
}

const parsed = new WeakMap<Buffer, StoredRecord>();

/** The containers of the record that describes a file now. */
function containersOf(node: SimNode): string[] {
  const records = [...node.xattrs].flatMap(([name, value]) => {
    const [, version, generation = '0'] = RECORD.exec(name) ?? [];
    if (version === undefined) return [];
    const json = parsed.get(value) ?? JSON.parse(value.toString()) as StoredRecord;
    parsed.set(value, json);
    const fits = BigInt(version) === node.dataVersion || BigInt(json.dataSeq) === node.dataSeq;
    return fits ? [{ rank: Number(version) * 1000 + Number(generation), json }] : [];
  }).sort((a, b) => b.rank - a.rank);
  return records[0]?.json.segments.map((segment) => String(segment[2])) ?? [];
}

function hasBlock(object: SentObject, node: SimNode, nr: number): boolean {
  const bytes = node.blocks.get(nr)?.bytes ?? Buffer.alloc(BLOCK);
  return object.members.some(({ ino, offset, data }) => {
    const at = nr * BLOCK - offset;
    return ino === node.ino && at >= 0 && at < data.length &&
      Buffer.concat([data.subarray(at, at + BLOCK)], BLOCK).equals(bytes);
  });
}

export class Oracles implements Observer {
  readonly violations: Violation[] = [];
  /** by `TARGET:KEY` */
  readonly objects = new Map<string, SentObject>();
  /** Files whose bytes changed without a new version. */
  readonly tampered = new Set<bigint>();
  /** Files with a stage request. */
  readonly requested = new Set<bigint>();
  /** Files on which a second, late copy has set or removed its reference. */
  readonly copiedTwice = new Set<bigint>();
  readonly seen = { releases: 0, stages: 0, deletes: 0, catalogueChecks: 0, recopies: 0 };
  archiveId = '';
  private readonly startedKeys = new Set<string>();
  private readonly lastNeededMs = new Map<string, number>();
  private needed = new Set<string>();
  /** Containers that were given up, or had a bad copy, so that their files may be copied again. */
  private readonly troubled = new Set<string>();
  /** Containers whose writer was so slow that the keeper may take them for abandoned. */
  private readonly overdue = new Set<string>();
  private readonly names = new Map<bigint, { untilMs: number; paths: string[] }[]>();
  private readonly recopied = new Set<bigint>();
  private readonly pendingUploads = new Set<{ ino: bigint; name: string; id: string }>();
  private readonly durableUploads = new Set<string>();
  private readonly pendingBad = new Set<{ object: SentObject; ino: bigint; name: string }>();
  private readonly checks: Promise<void>[] = [];

  constructor(private readonly cluster: SimCluster, private readonly targets: MemoryTarget[],
    private readonly rules: Rules) {
    cluster.observer = this;
    cluster.onCommit = () => { this.noteNeeds(); };
  }

  private get nowMs(): number {
    return this.cluster.clock.monotonicMs();
  }

  violate(invariant: number, text: string): void {
    this.violations.push({ invariant, text: `${(this.nowMs / 1000).toFixed(3)} s: ${text}` });
  }

  /** Call it before names change, and before a crash. */
  noteNames(): void {
    for (const node of this.cluster.nodes.values()) {
      if (!isFile(node) || this.isState(node)) continue;
      const history = this.names.get(node.ino) ?? [];
      history.push({ untilMs: this.nowMs, paths: this.cluster.pathsOf(node.ino) });
      this.names.set(node.ino, history);
    }
  }

  /** The targets that have a confirmed copy of all of these blocks. */
  holders(node: SimNode, blocks: readonly number[], goodAtMs = this.nowMs): string[] {
    const usable = [...this.objects.values()].filter((o) => !o.isDeleted &&
      o.confirmedMs !== null && (o.badMs === null || o.badMs >= goodAtMs));
    const written = blocks.filter((nr) => node.blocks.get(nr)?.bytes.some((byte) => byte !== 0));
    return this.targets.map(({ name }) => name).filter((name) =>
      written.every((nr) => usable.some((o) => o.target === name && hasBlock(o, node, nr))));
  }

  release(node: SimNode, blocks: readonly number[], by: SimVolume): void {
    this.seen.releases++;
    // A rename can race with a release. Any names since the agent opened the file will do.
    const openedMs = Math.min(...[...by.openInodes].filter(({ ino }) => ino === node.ino)
      .map((open) => open.openedMs));
    const earlier = (this.names.get(node.ino) ?? []).filter((n) => n.untilMs >= openedMs);
    const holders = this.holders(node, blocks, openedMs - LEDGER_AGE_MS);
    const paths = this.cluster.pathsOf(node.ino);
    if (![paths, ...earlier.map((n) => n.paths)].some((names) =>
      this.rules.required(names, by)?.every((target) => holders.includes(target)))) {
      this.violate(1, `released ${paths.join()} with copies on [${holders.join()}]`);
    }
    // Reading the catalogue is the most expensive check.
    if (this.seen.releases % 6 === 1) this.checkCatalogue([node]);
  }

  stage(node: SimNode, nr: number, bytes: Buffer): void {
    this.seen.stages++;
    const block = node.blocks.get(nr);
    if (block === undefined) this.violate(2, `staged into a hole of inode ${node.ino}`);
    else if (!block.bytes.equals(bytes)) this.violate(2, `staged wrong bytes into ${node.ino}`);
  }

  /** The simulation always leaves one copy intact. */
  failWaiter(node: SimNode, block: number): void {
    this.violate(5, `failed a reader of block ${block} of inode ${node.ino}`);
  }

  /** Whether a failure justifies a new copy of a file, or a failure mark. */
  isExcused(ino: bigint): boolean {
    return this.tampered.has(ino) || this.recopied.has(ino) ||
      [...this.cluster.nodes.get(ino)?.xattrs.keys() ?? []].some((name) =>
        REFERENCE.test(name) && this.troubled.has(name.split('.').at(-2) ?? ''));
  }

  xattr(node: SimNode, name: string, value: Buffer | null): void {
    if (this.isState(node)) {
      this.ledgerFact(node, name, value);
      return;
    }
    const record = RECORD.exec(name);
    const isExcused = this.isExcused(node.ino);
    if (record !== null || REFERENCE.test(name)) {
      if (record === null && containersOf(node).length > 0 &&
        !containersOf(node).some((id) => name.includes(id))) this.copiedTwice.add(node.ino);
      if (value === null) return;
      if (node.xattrs.has(name)) this.violate(5, `replaced ${name} of inode ${node.ino}`);
      if (record === null) return;
      this.noteRecord(value);
      if (record[2] === undefined) return;
      this.seen.recopies++;
      if (!isExcused) this.violate(6, `copied inode ${node.ino} again for no reason`);
      this.recopied.add(node.ino);
    } else if (GATEWAY.includes(name) ? !this.requested.has(node.ino)
      : name !== 'scoutfs.hide.srch.arc.failed' || (value !== null && !isExcused)) {
      this.violate(6, `changed ${name} of inode ${node.ino} to ${String(value)}`);
    }
  }

  putStarted(target: string, key: string): void {
    const name = `${target}:${key}`;
    if (this.startedKeys.has(name)) this.violate(3, `${name} is written twice`);
    this.startedKeys.add(name);
    if (!key.startsWith('c/')) return;
    if (!this.durableUploads.has(name)) this.violate(5, `${name} is in no committed ledger`);
  }

  putDone(target: string, key: string, bytes: Buffer): void {
    if (!key.startsWith('c/')) return;
    this.objects.set(`${target}:${key}`, {
      target, key, container: key.slice(2).split('.')[0] ?? '', bytes, members: tarMembers(bytes),
      confirmedMs: null, recordedMs: null, badMs: null, isDeleted: false,
    });
  }

  /** An agent has received a whole object, or the size of a cold one. */
  readBack(target: string, key: string, received: Buffer | number): void {
    const object = this.objects.get(`${target}:${key}`);
    if (object === undefined) return;
    if (typeof received === 'number' ? received === object.bytes.length
      : received.equals(object.bytes)) object.confirmedMs ??= this.nowMs;
  }

  deleting(target: string, key: string): void {
    const name = `${target}:${key}`;
    if (!this.startedKeys.has(name) && !this.durableUploads.has(name) &&
      ![...this.pendingUploads].some(({ id }) => id === name)) {
      this.violate(3, `deleted ${name}, which is unknown`);
    }
    const object = this.objects.get(name);
    if (object === undefined || object.isDeleted) return;
    this.seen.deletes++;
    this.noteNeeds();
    const { container } = object;
    const expiredMs = this.nowMs - this.rules.keepMs;
    const users = [...this.cluster.committedNodes().values()]
      .filter((node) => containersOf(node).includes(container));
    const isReplaced = [...this.objects.values()].some((o) => o !== object &&
      o.target === target && o.container === container && (o.recordedMs ?? Infinity) <= expiredMs &&
      !o.isDeleted && users.every((node) => o.members.some((m) => m.ino === node.ino)));
    const isUnused = !this.needed.has(container) &&
      (this.lastNeededMs.get(container) ?? -Infinity) <= expiredMs;
    if (object.recordedMs !== null && !isUnused && !isReplaced) {
      this.violate(3, `deleted ${name}, which ${users.length} files need, and was last needed at ${
        this.lastNeededMs.get(container) ?? 0} ms`);
    }
    object.isDeleted = true;
  }

  /** Checks that the targets alone have these files, or all released ones. */
  checkCatalogue(nodes?: readonly SimNode[]): void {
    const released = nodes ?? [...this.cluster.committedNodes().values()]
      .filter((node) => countBlocks(node, 'offline') > 0);
    this.seen.catalogueChecks++;
    const at = (this.nowMs / 1000).toFixed(3);
    const files = released.map((node) => {
      const known = [...this.names.get(node.ino) ?? [], { paths: this.cluster.pathsOf(node.ino) }]
        .flatMap((n) => n.paths).map((path) => path.slice(path.lastIndexOf('/') + 1));
      return {
        ino: node.ino, contents: contentsOf(node),
        check: ({ paths }: { paths: string[] }) => (paths.some((path) =>
          known.some((name) => path.endsWith(name)) || path.startsWith('lost+found/')) ? null
          : `has the names ${paths.join()}`),
      };
    });
    this.checks.push(checkReleasedFiles(this.targets, this.archiveId, files).then((found) => {
      for (const text of found) this.violations.push({ invariant: 4, text: `${at} s: ${text}` });
    }));
  }

  async finish(): Promise<void> {
    await Promise.all(this.checks);
  }

  private isState(node: SimNode): boolean {
    return this.cluster.pathsOf(node.ino)[0]?.startsWith('.scoutfs-archive') ?? false;
  }

  private noteRecord(value: Buffer): void {
    const { sec } = this.cluster.clock.now();
    for (const segment of (JSON.parse(value.toString()) as StoredRecord).segments) {
      const id = String(segment[2]);
      if ((sec + 1) * 1000 - Number(BigInt(id) >> 20n) < this.rules.abandonMs) continue;
      this.overdue.add(id);
      this.troubled.add(id);
    }
  }

  private ledgerFact(node: SimNode, name: string, value: Buffer | null): void {
    if (name === 'scoutfs.hide.arc.dead') this.troubled.add(node.links[0]?.name ?? '');
    const [, fact, id = ''] = FACT.exec(name) ?? [];
    if (fact === 'put' && value !== null) this.pendingUploads.add({ ino: node.ino, name, id });
    const object = this.objects.get(id);
    if (object === undefined) return;
    if (fact === 'copy' && value !== null) object.recordedMs ??= this.nowMs;
    if (fact === 'bad') {
      this.troubled.add(object.container);
      this.pendingBad.add({ object, ino: node.ino, name });
      if (value === null) object.badMs = null;
    }
  }

  private noteNeeds(): void {
    const nodes = this.cluster.committedNodes();
    for (const container of this.needed) this.lastNeededMs.set(container, this.nowMs);
    this.needed = new Set();
    for (const node of nodes.values()) {
      if (node.dataVersion === 0n) continue;
      for (const container of containersOf(node)) {
        if (!this.overdue.has(container) || countBlocks(node, 'offline') > 0) {
          this.needed.add(container);
        }
      }
    }
    for (const upload of this.pendingUploads) {
      if (nodes.get(upload.ino)?.xattrs.has(upload.name) !== true) continue;
      this.durableUploads.add(upload.id);
      this.pendingUploads.delete(upload);
    }
    // A crash can lose a mark, so it counts from its commit.
    for (const { object, ino, name } of this.pendingBad) {
      if (nodes.get(ino)?.xattrs.has(name) === true) object.badMs ??= this.nowMs;
    }
  }
}
