/**
 * The checks of single steps of the archive manager: each release, staged block, upload, deletion
 * and xattr change is compared with the history and with the bytes on the targets. `recovery.ts`
 * checks what a rebuild returns.
 *
 * Records and ledgers never decide which data is right or needed. Only the last two checks, of the
 * xattr protocol itself, look at their names.
 */
import type { MemoryTarget } from '../memory_target.js';
import type { Observer, SimNode } from '../sim_cluster.js';
import { countBlocks } from '../sim_cluster.js';
import type { SimVolume } from '../sim_volume.js';
import { STALL_MS } from '../../../host/archiver/targets/stall.js';
import { decode, formName, leakOf, withoutAge } from './forms.js';
import type { Blocks, Entry } from './history.js';
import { blockId, dataOf, nameOf, since } from './history.js';
import { Records } from './kept.js';
import { JUST_NOW_MS, POLICY_LAG_MS, RECORD, isSuperseded, mayBeUnreadable } from './limits.js';
import type { Recovery } from './recovery.js';
import type { Process, Site } from './site.js';
import { TUNING } from './site.js';
import type { SentObject } from './stored.js';
import { containerOf, isWhole, nameOfObject } from './stored.js';

const REFERENCE = /^scoutfs\.hide\.srch\.totl\.arc\.6386275\.(\d+)\.0$/;
const UPLOAD = 'scoutfs.hide.arc.put.';
const COPY = 'scoutfs.hide.arc.copy.';
const QUEUED = 'scoutfs.hide.srch.arc.queued';
const GATEWAY = ['scoutfs.hide.sam_flags', QUEUED, 'scoutfs.hide.arc.unread'];
const CONFLICT = 'scoutfs.hide.srch.arc.conflict';
const MARKS = ['scoutfs.hide.srch.arc.failed', CONFLICT];
/** An agent does not try a target again at once after an outage. */
const BACKOFF_MS = 12_000;

export class Oracles implements Observer {
  readonly processes = new WeakMap<SimVolume, Process>();
  /** The uids of the files on which a second, late copy has set or removed its reference. */
  readonly copiedTwice = new Set<number>();
  /** A fault has changed the manager's state or the clock, so any file may be copied again. */
  isStateFaulty = false;
  readonly records: Records;
  /** When the upload of each `TARGET:KEY` began. */
  private readonly startedMs = new Map<string, number>();
  /** When the batch of each container began, at the earliest. */
  private readonly writtenMs = new Map<string, number>();
  private readonly pendingUploads = new Map<string, bigint>();
  private readonly durableUploads = new Set<string>();
  /** Containers that were given up or had a bad copy, so that their files may be copied again. */
  private readonly troubled = new Set<string>();
  /** The containers whose copy was finished for some file. */
  private readonly referenced = new Set<string>();
  /** By uid: a container that the file refers to, although no record has followed yet. */
  private readonly unrecorded = new Map<number, string>();
  private readonly recopied = new Set<number>();

  constructor(private readonly site: Site, private readonly recovery: Recovery,
    private readonly requested: ReadonlySet<number>) {
    this.records = new Records(site);
  }

  /** Watches the site's volume. */
  attach(): void {
    this.site.cluster.observer = this;
    this.site.cluster.onCommit = () => { this.noteCommit(); };
  }

  release(node: SimNode, nrs: readonly number[], by: SimVolume, describedMs?: number): void {
    const { site, site: { history, stored } } = this;
    // `resolve --keep copy` gives up the bytes on disk, as the administrator has asked.
    if (by.onStep === null) return;
    site.count('releases');
    const [entry, process] = [history.of(node), this.processes.get(by) as Process];
    const blocks = nrs.flatMap((nr) => blockId(nr, node.blocks.get(nr)?.bytes as Buffer));
    // A rename can race with a release. Any names since the agent opened the file will do.
    const openedMs = describedMs !== undefined ? describedMs - 1
      : Math.min(...[...by.openInodes].filter(({ ino }) => ino === node.ino)
        .map((open) => open.openedMs)) - 1;
    const holders = [...site.targets.keys()].filter((name) =>
      stored.wasSent(name, blocks, (o) => o.isConfirmed && !o.isDeleted));
    const rules = history.placements(entry, openedMs, site.recently(process, POLICY_LAG_MS))
      .filter((rule) => rule.isReleasable && rule.copies.every((name) => holders.includes(name)));
    if (rules.length === 0) {
      site.violate('release', `released ${nameOf(entry)} with copies on [${holders.join()}]`);
      return;
    }
    const copies = holders.filter((name) => rules.every((rule) => rule.copies.includes(name)));
    if (blocks.length > 0) this.checkEvidence(entry, blocks, copies, process);

    // A trial volume only frees what it has staged, and cannot bring a catalogue up to date.
    const isInherited = site.isTrial && copies.every((name) =>
      stored.wasSent(name, blocks, (o) => site.inherited.has(nameOfObject(o))));
    if (!isInherited) this.recovery.noteRelease(entry, copies, openedMs);
  }

  stage(node: SimNode, nr: number, bytes: Buffer): void {
    const { site } = this;
    site.count('stages');
    const entry = site.history.of(node);
    const [id] = blockId(nr, bytes);
    const { good, rotten } = dataOf(entry);
    const isRight = [...good, ...rotten].some((blocks) =>
      blocks.find((each) => each.startsWith(`${nr}:`)) === id);
    if (!node.blocks.has(nr)) site.violate('read', `staged into a hole of ${nameOf(entry)}`);
    else if (!isRight) site.violate('read', `staged wrong bytes into ${nameOf(entry)}`);
  }

  failWaiter(node: SimNode, block: number, _: string, by: SimVolume): void {
    const entry = this.site.history.of(node);
    this.site.count('failed readers');
    const sinceMs = this.site.recently(this.processes.get(by) as Process, JUST_NOW_MS);
    if (mayBeUnreadable(this.site, dataOf(entry), sinceMs)) return;
    this.site.violate('read', `failed a reader of block ${block} of ${nameOf(entry)}`);
  }

  putStarted(target: MemoryTarget, key: string, by: Process): void {
    const name = `${target.name}:${key}`;
    if (this.startedMs.has(name)) this.site.violate('retention', `${name} is written twice`);
    this.startedMs.set(name, this.site.recently(by, 1000));
    if (!this.writtenMs.has(containerOf(key))) {
      this.writtenMs.set(containerOf(key), this.site.recently(by, POLICY_LAG_MS));
    }
    if (key.startsWith('c/') && !this.durableUploads.has(name) && !this.isStateFaulty) {
      this.site.violate('progress', `${name} is in no committed ledger`);
    }
  }

  putDone(target: MemoryTarget, key: string, bytes: Buffer, by: Process): void {
    this.noteStored(target, key, bytes, by);
    this.checkPlacement(target, key, by);
  }

  noteStored(target: MemoryTarget, key: string, bytes: Buffer, by: Process): void {
    const { site, site: { history, stored } } = this;
    const decoded = this.checkEncoding(target.name, key, bytes);
    if (decoded === null || key.startsWith('n/owner.')) return;
    if (key.startsWith('n/')) {
      const { parts } = stored;
      site.isTrial = false;
      if (target.corruptPuts) parts.miswritten.push({ target, key, by, atMs: this.site.nowMs });
      const isAlone = history.layout.targets.some((name) => name !== target.name &&
        (parts.isLost([name]) || parts.hasMissedPartOf(name, target.name) ||
          (site.outages.get(name)?.untilMs ?? -Infinity) > site.recently(by, JUST_NOW_MS)));
      // A stall delays calls but not timers, so the other targets seem to hang.
      const seemsAlone = by.stalls.some(({ fromMs, untilMs }) =>
        untilMs - fromMs >= STALL_MS && untilMs > site.nowMs - JUST_NOW_MS);
      if ((isAlone || seemsAlone) && site.outages.has(target.name)) {
        parts.soleWriters.add(target.name);
      }
      stored.addPart(target, key, bytes, decoded);
    }
    if (!key.startsWith('c/')) return;
    const object = stored.add(target, key, bytes, decoded, site.nowMs);
    for (const { blocks } of object.members) history.noteCopied(blocks);
  }

  checkPlacement(target: MemoryTarget, key: string, by: Process): void {
    const { site, site: { history, stored } } = this;
    const object = stored.objects.get(`${target.name}:${key}`);
    if (object === undefined) return;

    const fromMs = site.recently(by, POLICY_LAG_MS);
    const writtenMs = this.writtenMs.get(containerOf(key)) ?? fromMs;
    for (const { blocks } of object.members) {
      const [id] = blocks;
      // Repacking sends bytes to a target that has them already.
      if (id === undefined || stored.wasSent(target.name, [id], (o) => o !== object)) continue;
      const owners = [...history.owners.get(id) ?? []];
      const isAllowed = owners.some((entry) => {
        // Limit 8.
        const earlier = entry.versions.find(({ data, untilMs }) => untilMs !== Infinity &&
          [...data.good, ...data.rotten].some((blocks) => blocks.includes(id)));
        const isSuperseded = stored.containersWith(id) > 1 ||
          !this.referenced.has(containerOf(key)) ||
          this.unrecorded.get(entry.uid) === containerOf(key) ||
          history.placements(entry, writtenMs).some((rule) => rule.copies.length === 0);
        const sinceMs = Math.min(fromMs, earlier?.fromMs ?? Infinity,
          isSuperseded ? writtenMs : Infinity);
        return history.placements(entry, sinceMs - 1)
          .some((rule) => rule.copies.includes(target.name));
      });
      if (owners[0] === undefined || isAllowed) continue;
      site.violate('placement', `sent ${nameOf(owners[0])} to ${target.name}, against its rule`);
    }
  }

  /** An agent has received a whole object, or the size of a cold one. */
  readBack(target: MemoryTarget, key: string, received: Buffer | number, by: Process): void {
    const object = this.site.stored.objects.get(`${target.name}:${key}`);
    if (object === undefined) return;
    object.isConfirmed ||= typeof received === 'number' ? received === object.bytes.length
      : received.equals(object.bytes);
    if (typeof received !== 'number' && !isWhole(object)) this.noteFailedRead(object, by);
  }

  /** Whether the object is unreadable, although its target answers. */
  refusesRead(target: MemoryTarget, key: string, isWholeRead: boolean, by: Process): boolean {
    const { nowMs, outages, stored } = this.site;
    const object = stored.objects.get(`${target.name}:${key}`);
    if (object === undefined || object.unreadableUntilMs <= nowMs) return false;
    const isUp = (outages.get(target.name)?.untilMs ?? -1) < nowMs;
    if (isWholeRead && isUp) this.noteFailedRead(object, by);
    return true;
  }

  deleting(target: MemoryTarget, key: string, by: Process): void {
    const { site } = this;
    const name = `${target.name}:${key}`;
    if (!target.objects.has(key)) {
      const object = site.stored.objects.get(name);
      if (object !== undefined) object.isDeleted = true;
      return;
    }
    site.count('deletes');
    const startedMs = this.startedMs.get(name);
    if (startedMs === undefined) site.violate('retention', `deleted ${name}, which is unknown`);
    if (site.inherited.has(name)) site.violate('retention', `deleted the inherited ${name}`);
    // The key has the time of the part; a later copy of it has a longer key.
    const ageMs = site.nowMs - (startedMs ?? 0);
    const isCorrupt = !site.stored.parts.isIntact(target, key) ||
      (site.stored.wrongBytesUntilMs.get(target.name) ?? -Infinity) >= site.recently(by, 1000);
    if (/^n\/[^.]+\.[^.]+\.gz$/.test(withoutAge(key)) && ageMs < site.keepMs && !isCorrupt) {
      site.violate('retention', `deleted ${name} after ${ageMs} ms`);
    }
    if (!isCorrupt) site.stored.parts.noteExpired(key);
    const object = site.stored.objects.get(name);
    if (object === undefined) return;
    const owners = object.members.flatMap(({ blocks }) =>
      blocks.flatMap((id) => [...site.history.owners.get(id) ?? []]));
    for (const entry of new Set(owners)) this.checkDeletion(object, entry, by);
    object.isDeleted = true;
  }

  /** Whether a failure justifies a new copy of a file, or a failure mark. */
  isExcused(node: SimNode): boolean {
    const hasRot = this.site.history.of(node).versions
      .some(({ data }) => data.good.length + data.rotten.length > 1);
    return this.isStateFaulty || hasRot || this.recopied.has(node.uid) ||
      [...node.xattrs.keys()].some((name) => this.troubled.has(REFERENCE.exec(name)?.[1] ?? '-'));
  }

  xattr(node: SimNode, name: string, value: Buffer | null, by: SimVolume, keepsCtime: boolean): void {
    const { site } = this;
    if (site.cluster.pathsOf(node.ino)[0]?.startsWith('.scoutfs-archive') === true) {
      const ledger = node.links[0]?.name ?? '';
      if (/\.arc\.(dead|bad\.)/.test(name)) this.troubled.add(ledger);
      if (name.startsWith(COPY) && value !== null) this.noteLocated(`c/${ledger}`);
      if (name.startsWith(UPLOAD) && value !== null) this.pendingUploads.set(name, node.ino);
      if (value !== null) this.records.noteJournal(name);
      return;
    }
    const record = RECORD.exec(name);
    const container = REFERENCE.exec(name)?.[1];
    const file = nameOf(site.history.of(node));
    if (record === null && container === undefined) {
      // The request of `release: never`. A mount without batch calls only ends another one's.
      if (name === QUEUED && (keepsCtime || (value === null && by.batch === null &&
        node.xattrs.get(name)?.includes('"rule":true') === true))) return;

      const isAllowed = GATEWAY.includes(name) ? this.requested.has(node.uid)
        : MARKS.includes(name) && (value === null || this.isExcused(node));
      if (!isAllowed) site.violate('ctime', `changed ${name} of ${file} to ${String(value)}`);
      return;
    }
    const current = `scoutfs.hide.arc.${node.dataVersion}`;
    if (name === current && value !== null) this.unrecorded.delete(node.uid);
    if (container !== undefined) {
      this.referenced.add(`c/${container}`);
      if (value !== null && !node.xattrs.has(current)) {
        this.unrecorded.set(node.uid, `c/${container}`);
      }
      const { versions } = site.history.of(node);
      const data = value === null ? undefined : versions.at(-1)?.data;
      if (data !== undefined) data.unreferencedMs = undefined;
      if (node.xattrs.has(current)) this.copiedTwice.add(node.uid);
      // Its writer was so slow that the keeper may take the container for abandoned.
      const ageMs = (site.clock.now().sec + 1) * 1000 - Number(BigInt(container) >> 20n);
      if (ageMs >= TUNING.abandonMs) this.troubled.add(container);
    }
    if (value === null || record === null) return;
    this.noteLocated(`uid ${node.uid}`);
    if (node.xattrs.has(name)) site.violate('progress', `replaced ${name} of ${file}`);
    // Limit 1: the second side of a conflict is not journalled. A merge makes no new version.
    if (!node.xattrs.has(CONFLICT) && !keepsCtime) this.records.noteSet(node, name, value);
    if (record[2] === undefined) return;
    if (value.includes('"inconsistent"') && BigInt(record[1] ?? 0) < node.dataVersion) {
      site.count('inconsistent copies');
      return;
    }
    site.count(keepsCtime ? 'merged files' : 'recopies');
    if (keepsCtime) return;
    if (!this.isExcused(node)) site.violate('ctime', `copied ${file} again for no reason`);
    this.recopied.add(node.uid);
  }

  /** @returns a container or catalogue object as a plain target has it; null for anything else */
  private checkEncoding(target: string, key: string, bytes: Buffer): Buffer | null {
    const { site } = this;
    const form = site.formOf(target);
    let decoded = null;
    try {
      if (/^[cn]\//.test(key)) decoded = decode(form, key, bytes);
    } catch (e) {
      site.violate('encoding', `cannot decode ${target}:${key}: ${String(e)}`);
      return null;
    }
    const leak = form.encrypt ? leakOf(key, bytes, decoded) : undefined;
    if (leak !== undefined) {
      site.violate('encoding', `${target}:${key} shows ${JSON.stringify(leak)}`);
    }
    if (key.startsWith('c/')) {
      site.count(`${formName({ ...form, sequential: false })} containers`);
      if (form.sequential) site.count('sequential containers');
    }
    return decoded;
  }

  /** Limit 1 ends for a record or ledger that comes back from intact catalogues. */
  private noteLocated(what: string): void {
    const { site } = this;
    if (!site.stored.parts.isLost(site.allTargets, site.survivors)) site.lostLocations.delete(what);
  }

  /** Limit 2: the result is lost if the process is interrupted before it is committed. */
  private noteFailedRead(object: SentObject, { volume, stalls }: Process): void {
    const { site, site: { nowMs } } = this;
    site.clock.after(JUST_NOW_MS, () => {
      if (volume.isKilled || !volume.mount.isUp || (stalls.at(-1)?.untilMs ?? 0) > nowMs) return;
      object.failedMs = Math.min(object.failedMs, nowMs);
    });
  }

  /** A release must have seen one copy, and must have noticed each that is missing or bad. */
  private checkEvidence(entry: Entry, blocks: Blocks, copies: readonly string[], by: Process):
  void {
    const { site, site: { stored } } = this;
    const fromMs = site.recently(by, JUST_NOW_MS);
    const isThere = (name: string): boolean =>
      stored.wasSent(name, blocks, (o) => o.isConfirmed && !o.isDeleted && o.lostMs >= fromMs);
    const wasDown = (name: string): boolean => {
      const outage = site.outages.get(name);
      return outage !== undefined && outage.fromMs < fromMs && outage.untilMs > site.nowMs;
    };
    if (![...site.targets.keys()].some((name) => isThere(name) && !wasDown(name))) {
      site.violate('release', `released ${nameOf(entry)}, but no reachable target has its copy`);
    }
    const isTrusted = (o: SentObject): boolean => o.isConfirmed && !o.isDeleted &&
      (o.failedMs >= fromMs || isWhole(o) || site.lostLedgers.has(containerOf(o.key)));
    for (const name of copies) {
      if (!stored.wasSent(name, blocks, isTrusted)) {
        site.violate('release', `released ${nameOf(entry)}, whose copy on ${name} is bad`);
      }
      if (isThere(name) || (site.outages.get(name)?.untilMs ?? -Infinity) > fromMs - BACKOFF_MS) {
        continue;
      }
      site.violate('release', `released ${nameOf(entry)}, whose copy on ${name} is missing`);
    }
  }

  private checkDeletion(object: SentObject, entry: Entry, by: Process): void {
    const { site, site: { history, stored } } = this;
    const { name } = object.target;
    const what = `deleted ${name}:${object.key}, which has`;
    const archived = this.recovery.lastArchived(entry, name);
    for (const version of entry.versions) {
      const { data, fromMs, untilMs } = version;
      const blocks = data.good.find((each) => stored.has(name, each));
      if (!data.archivedOn.has(name) || blocks === undefined ||
        data.good.some((each) => stored.has(name, each, (o) => o !== object))) continue;
      const isRuled = history.placements(entry, fromMs).every((r) => r.copies.includes(name));
      // Limit 6.
      const isCopyNeeded = untilMs === Infinity && (history.placement(entry).copies.length > 0 ||
        countBlocks(entry.node as SimNode, 'offline') > 0);
      const keptFromMs = isCopyNeeded ? untilMs : data.unreferencedMs ?? untilMs;
      const isElsewhere =
        site.survivors.some((other) => other !== name && stored.has(other, blocks));
      const wasMoved = site.allTargets.some((other) => other !== name && data.good.some((each) =>
        stored.wasSent(other, each, (o) => o.isConfirmed && !o.isDeleted)));
      if (stored.hasFault([name], blocks)) {
        // The object may be one that was replaced, and the fault may have hit its replacement.
        const isRecent = stored.wasSent(name, blocks.slice(0, 1), (o) =>
          o.lostMs !== Infinity && o.lostMs >= site.recently(by, JUST_NOW_MS));
        if (untilMs !== Infinity || isElsewhere || isRecent || isSuperseded(object, entry) ||
          stored.hasFault([name], blocks, 'corrupt') ||
          countBlocks(entry.node as SimNode, 'offline') === 0) continue;
        site.violate('retention', `${what} the last intact copy of ${nameOf(entry)}`);
      } else if (untilMs === Infinity && data.rotten.length > 0 && (isRuled || !isElsewhere)) {
        site.violate('rot', `${what} the copy of ${nameOf(entry)} from before its corruption`);
      } else if (untilMs === Infinity && !isElsewhere &&
        countBlocks(entry.node as SimNode, 'offline') > 0) {
        site.violate('retention', `${what} the only copy of the released file ${nameOf(entry)}`);
      } else if ((isRuled || !wasMoved) && keptFromMs > site.nowMs - site.keepMs) {
        site.violate('retention', `${what} ${nameOf(entry)} as it was ${
          Math.max(0, site.nowMs - untilMs)} ms ago`);
      } else if (version === archived && !since(entry.versions, untilMs).some((later) =>
        later.data.good.some((each) => stored.wasSent(name, each)))) {
        site.violate('retention', `${what} the last archived version of ${nameOf(entry)}`);
      }
    }
  }

  private noteCommit(): void {
    this.records.noteCommit();
    if (this.pendingUploads.size === 0) return;
    const nodes = this.site.cluster.committedNodes();
    for (const [name, ino] of this.pendingUploads) {
      if (nodes.get(ino)?.xattrs.has(name) !== true) continue;
      this.durableUploads.add(name.slice(UPLOAD.length));
      this.pendingUploads.delete(name);
    }
  }
}
