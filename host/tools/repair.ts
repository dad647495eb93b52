/**
 * `scoutfs repair`: makes a damaged, unmounted volume consistent, and reports every loss.
 *
 * A repair plans by reading only. It then writes all items into a new fs tree beside the damaged
 * trees, as a rebuild does, and switches to it with the super block.
 *
 *   supers.ts    super blocks; refusals            planner.ts   the edits and the losses
 *   trees.ts     roots and parents                 commit.ts    the writes
 *   survey.ts    the walk of `check`               newer.ts     an outdated super block
 *   data_device.ts   missing file data             reformatted.ts   a mistaken mkfs
 *   sync_logs.ts     fsyncs since the last commit
 *   rollback.ts      one device is older than the other
 *
 * Invariants
 *   - a file is unchanged or named in the report; it never gets a hole or another file's blocks
 *   - apart from the file data of a sync log: a consistent volume is not written, the report is
 *     complete before the first write, and an interrupted repair changes no file
 *   - nothing is written once another host has mounted the volume (exclusion.ts)
 *
 * Design: decisions/0031-repair-by-rebuilding.md.
 *
 * Cost: up to four walks of the items, which check them, identify mismatches, write them and check
 * the result. Unlike `check`, a repair reads ahead.
 */
import { FLAG_IS_META_BDEV, LOCK_INODE_GROUP_NR, SUPER_BLKNO } from '../core/format.js';
import type { SuperBlock } from '../core/format.js';
import { counterAfterLoad, nextInoAfterLoss } from '../core/load_gap.js';
import type { Clock } from '../env/clock.js';
import type { Device } from '../env/device.js';
import type { Random } from '../env/random.js';
import { asScoutfsError, assert } from '../observe/errors.js';
import { deviceBlocks, newBlock } from '../disk/block.js';
import { overlayDevice } from '../disk/overlay.js';
import type { DeviceRole } from '../disk/rollback_marks.js';
import { clearRollback, recordRollback } from '../disk/rollback_marks.js';
import { newerStamp, writeDataStamp } from '../disk/sync_log/data_stamp.js';
import type { Mismatch } from './check/ledger.js';
import { MemoryBudget } from './check/memory.js';
import { Reporter } from './check/report.js';
import type { Finding } from './check/report.js';
import { checkSupers, readSuper } from './check/super.js';
import { refuseContents } from './dump/target.js';
import { Exclusion, breakStaleLock, hasStaleLock } from './exclusion.js';
import type { SlotConfig } from '../disk/quorum_slots.js';
import { withReadahead } from '../disk/read_only.js';
import { quorumBlocks, superBlockOf } from './rewrite/rewrite.js';
import { checkSpace, verify, writeDataSuper, writeSmall, writeTrees } from './repair/commit.js';
import type { Build, Progress } from './repair/commit.js';
import { filesIn, hasUuid, judgeDataDevice } from './repair/data_device.js';
import type { DataOptions } from './repair/data_device.js';
import { Tails } from './repair/data_samples.js';
import { Edits } from './repair/edits.js';
import { Evidence } from './repair/history.js';
import { ambiguous } from './repair/losses.js';
import type { Loss, NamedInode } from './repair/losses.js';
import { blocksOf, countersOn, searchOutdated } from './repair/newer.js';
import { Plan } from './repair/plan.js';
import { makePlan } from './repair/planner.js';
import { formerVolume } from './repair/reformatted.js';
import { planRollback } from './repair/rollback.js';
import type { RollbackOptions, RollbackPlan } from './repair/rollback.js';
import { RootFinder } from './repair/roots.js';
import { Scanner, taggedSeq } from './repair/scan.js';
import type { NextData } from './repair/scan.js';
import { badQuorumBlocks, correctedSuper, identify, quorumFor, readSuperOrNull,
  refuseForeign, refuseMounted, scannedSuper, tagOfSuper, withoutTrees } from './repair/supers.js';
import { Survey } from './repair/survey.js';
import type { BlockRange } from './repair/survey.js';
import { FileData } from './repair/sync_log/file_data.js';
import { SyncLogs } from './repair/sync_logs.js';
import { Trees } from './repair/trees.js';
import { WrongDeviceError } from './repair/wrong_device.js';
import type { RawSuper } from '../disk/super.js';
import { counted } from '../util/text.js';

export { LOSSES } from './repair/losses.js';

/** Space that one edit may take in a leaf. */
const EDIT_BYTES_MAX = 1024;
const NO_VOLOPT = { setBits: 0n, dataAllocZoneBlocks: 0, futureExpansion: [] };

export type RepairStep = 'scanning' | 'checking' | 'planning' | 'writing' | 'verifying';

export interface RepairOptions extends DataOptions, RollbackOptions {
  /** Only report. */
  dryRun?: boolean;
  /** Receives the repaired metadata; the metadata device is then only read. */
  output?: Device | undefined;
  /** Do not check `output` for existing contents. */
  force?: boolean;
  /** All hosts that had it mounted have crashed: skip the check for active mounts. */
  isCrashed?: boolean;
  /** Another archive agent has every file: make files offline instead of removing them. */
  isAllArchived?: boolean;
  /** Leave files with unproven extents in place and online. */
  keepsUnverified?: boolean;
  /** Leave owners, modes and ACLs that may be outdated as they are. */
  keepsPermissions?: boolean;
  /** Continue without the sync log records that cannot be replayed. */
  discardsSyncLog?: boolean;
  /** Write the file data of sync logs, although the metadata device is a copy or outdated. */
  replaysSyncLog?: boolean;
  /** Replaces the quorum's slots. */
  slots?: readonly SlotConfig[] | undefined;
  /** Lets scans skip the holes of an image file. */
  nextData?: NextData | undefined;
  /** Default: half of the machine's memory, at least 1 GiB. */
  memoryLimitBytes?: number;
  random: Random;
  clock: Pick<Clock, 'now' | 'monotonicMs' | 'sleep'>;
  onProgress?: (step: RepairStep, done: number, total: number) => void;
  /** Receives the report before the first write, so that no interruption can lose it. */
  onPlan?: (report: RepairReport) => void | Promise<void>;
  /** Called before the first write. */
  onWrite?: () => void;
  onWarning?: (text: string) => void;
}

export interface RepairReport {
  status: 'consistent' | 'repaired' | 'repaired-with-loss' | 'not-repaired';
  /** Why the volume was not repaired. */
  reason?: string;
  /** What was found; at most 1000 findings. */
  damage: Finding[];
  losses: Loss[];
  /** Unchanged files that have items from older copies or from the intact part of a bad block. */
  recovered: NamedInode[];
  /** Settings to verify afterwards. */
  notes: string[];
  /** The files whose data looks erased or foreign in the samples. Not a key of `--json`. */
  doubtfulFileCount: number;
  /** The device that was rolled back without the other one. Not a key of `--json`. */
  olderDevice?: DeviceRole | undefined;
}

/**
 * @throws before anything is written: IN_USE (EBUSY), NO_SPACE (ENOSPC), CHECK_MEMORY (ENOMEM),
 *   WRONG_DEVICE, BAD_SUPER, NO_SLOTS, BAD_SLOTS, EXISTING_CONTENTS, SYNC_LOG_LOSS (EINVAL)
 */
export async function repairVolume(meta: Device, data: Device, opts: RepairOptions):
    Promise<RepairReport> {
  // A mistyped device keeps the lock of its own volume.
  await readSupers(meta, data, opts);
  const notes = await clearLocks(meta, data, opts);
  const exclusion = new Exclusion(meta, data, opts);
  const repair = new Repair(meta, data, await readSupers(meta, data, opts), exclusion, opts);
  repair.report.notes.push(...notes);
  try {
    await repair.run();
    return repair.report;
  } catch (e) {
    const { code, errno, message } = asScoutfsError(e);
    // What another host writes meanwhile looks like damage.
    if (errno === 'EUCLEAN' && !repair.isWriting) exclusion.verify();
    if (errno !== 'EUCLEAN' && !repair.isWriting) throw e;
    const advice = errno === 'EIO' && code !== 'ASSERT'
      ? '; repair again, with --output if the device is failing' : '';
    return { ...repair.report, status: 'not-repaired', reason: message + advice };
  }
}

/** Removes a lock that an interrupted command has left. @returns notes for the report */
async function clearLocks(meta: Device, data: Device, opts: RepairOptions): Promise<string[]> {
  const clear = (dev: Device, mayWrite: boolean): Promise<boolean> =>
    (mayWrite && opts.dryRun !== true ? breakStaleLock : hasStaleLock)(dev, opts);
  const found = [await clear(meta, opts.output === undefined), await clear(data, true)];
  return found.includes(true)
    ? ['An interrupted command had left the volume locked. A repair removes that lock.'] : [];
}

/** The valid super blocks of the volume that is to be repaired. */
interface Supers {
  meta: RawSuper | null;
  data: SuperBlock | undefined;
  /** The one that identifies the volume. */
  known: SuperBlock;
  /** The metadata device now has the super block and quorum blocks of another volume. */
  isReformatted: boolean;
}

async function readSupers(meta: Device, data: Device, opts: RepairOptions): Promise<Supers> {
  const raw = await readSuperOrNull(meta) ?? await correctedSuper(meta);
  const copy = (await readSuperOrNull(data))?.sb;
  const former = raw === null || copy === undefined || opts.output === undefined
    || opts.keepsSuper === true ? null : formerVolume(meta, raw.sb, copy, opts.random);
  if (former === null) {
    const known = identify(meta, raw?.sb, data, copy);
    return { meta: raw, data: copy, known, isReformatted: false };
  }
  const known = identify(meta, undefined, data, { ...former.sb, flags: 0 });
  return { meta: null, data: former.hasDataSuper ? copy : undefined, known, isReformatted: true };
}

class Repair {
  readonly report: RepairReport = {
    status: 'consistent', damage: [], losses: [], recovered: [], notes: [], doubtfulFileCount: 0,
  };

  isWriting = false;
  /** Null if it is lost or outdated, so that the roots come from a scan. */
  private metaSuper: RawSuper | null;
  private readonly known: SuperBlock;
  private readonly memory: MemoryBudget;
  private readonly scanner: Scanner;
  private readonly fileData: FileData;
  private lastBlkno = 0;
  /** The blocks of an outdated super block's trees, which --keep-super may still need. */
  private isOutdatedBlock: (blkno: number) => boolean = () => false;

  constructor(private readonly meta: Device, private readonly data: Device,
    private readonly supers: Supers, private readonly exclusion: Exclusion,
    private readonly opts: RepairOptions) {
    this.metaSuper = supers.meta;
    this.known = supers.known;
    this.memory = new MemoryBudget(opts.memoryLimitBytes);
    this.fileData = new FileData(exclusion.guard(data), opts);
    this.scanner = new Scanner(withReadahead(meta), this.known.hdr.fsid, opts.nextData,
      this.progress('scanning'));
  }

  async run(): Promise<void> {
    const { meta, data, known, supers, opts, report } = this;
    const badQuorum = supers.isReformatted ? new Map<number, Finding[]>()
      : badQuorumBlocks(meta, known);
    const outdated = await this.examineSuper([...badQuorum.keys()]);
    await this.refuseOtherContents();
    const reporter = new Reporter(Infinity);
    checkSupers(meta, data, reporter);
    const ofSupers = supers.isReformatted ? [reformatted(meta)]
      : [...outdated, ...reporter.findings.filter((f) => f.id !== 'CHK_SUPER_LOCKED')];
    report.damage = [...ofSupers, ...[...badQuorum.values()].flat()];
    const trees = this.findTrees();
    const syncLogs = await this.replaySyncLogs(trees, outdated.length > 0);
    const rollback = await planRollback({
      meta, data, known, isCurrent: this.metaSuper !== null, isOutdated: syncLogs.isOutdated,
    }, opts);
    report.olderDevice = rollback.older ?? undefined;
    report.notes.push(...rollback.notes);
    const edits = new Edits(trees);
    const tails = new Tails();
    const survey = new Survey(trees, edits, this.progress('checking'), tails.add);
    const evidence = new Evidence(trees, survey);
    const claimed = evidence.claimedBlocks();
    const lost = await this.lostData(trees, survey, tails, claimed);
    const mismatches = survey.identify([...claimed, ...lost]);
    report.damage.push(...survey.damage, ...syncLogs.damage, ...rollback.damage);
    const isMetaValid = await readSuperOrNull(meta) !== null;
    // A bad quorum block or data super block alone needs no new trees.
    const needsTrees = !isMetaValid || survey.damage.length > 0 || outdated.length > 0
      || lost.length > 0 || opts.output !== undefined || opts.slots !== undefined
      || deviceBlocks(data, 'small') < known.totalDataBlocks || syncLogs.damage.length > 0
      || (supers.data !== undefined && ofSupers.length > 0)
      || (rollback.isAccepted && rollback.advancesInos);
    const build = needsTrees
      ? await this.plan(new Plan(trees, edits), survey, evidence, mismatches, lost, syncLogs,
        rollback)
      : null;
    if (syncLogs.replayedRecords > 0) {
      report.notes.push(`The ${needsTrees ? 'repair' : 'next mount'} replays `
        + `${counted(syncLogs.replayedRecords, 'sync log record')}.`);
    }
    if (report.damage.length > 0 || report.losses.length > 0) {
      report.status = report.losses.length > 0 ? 'repaired-with-loss' : 'repaired';
    }
    // The report describes the volume only if nothing has changed it, before or during the output.
    this.exclusion.verify();
    await opts.onPlan?.(report);
    if (opts.dryRun === true) return;
    this.exclusion.verify();
    if (build === null && report.status === 'consistent') return;
    if (opts.output === undefined) trees.assertProtected();
    await this.write(build, [...badQuorum.keys()], isMetaValid, rollback);
  }

  private progress(step: RepairStep): Progress {
    return (done, total) => {
      this.exclusion.heartbeat();
      this.opts.onProgress?.(step, done, total);
    };
  }

  /**
   * Refuses a mounted volume, and gives up an outdated super block.
   * @returns the finding, if the super block is outdated
   */
  private async examineSuper(badQuorum: readonly number[]): Promise<Finding[]> {
    const { meta, known, opts, report } = this;
    if (this.supers.isReformatted) return [];
    const refuse = async (sb: SuperBlock): Promise<void> => {
      if (opts.isCrashed !== true) await refuseMounted(meta, sb, badQuorum);
    };
    // An outdated super block lists the mounts of its time, but the quorum blocks are current.
    await refuse(withoutTrees(known)).catch(async (e: unknown) => {
      await refuse(known);
      throw e;
    });
    const outdated = this.metaSuper === null ? null : searchOutdated(meta, known, this.scanner);
    if (outdated === null || opts.keepsSuper === true) await refuse(known);
    if (outdated === null) return [];
    if (opts.keepsSuper !== true) {
      this.metaSuper = null;
      this.isOutdatedBlock = blocksOf(withReadahead(meta), known, this.memory);
    }
    report.notes.push(opts.keepsSuper === true
      ? 'The newer commits are dropped. Files that they changed may have other files\' data.'
      : 'The volume continues from the newest commit on the device.');
    return [outdated];
  }

  private async refuseOtherContents(): Promise<void> {
    const { meta, data, supers, opts } = this;
    if (opts.output !== undefined && opts.force !== true) await refuseContents(opts.output);
    if (supers.isReformatted) return;
    if (supers.data === undefined && opts.dataOverwrittenBytes === undefined) {
      await refuseForeign(data, 'check the device name');
    }
    // A device that was formatted again still has most of the old blocks.
    if (supers.meta === null && opts.output === undefined) {
      await refuseForeign(meta, 'check the device name, or leave it as it is with --output');
    }
  }

  private findTrees(): Trees {
    const { data, metaSuper, known, scanner, memory } = this;
    const meta = withReadahead(this.meta);
    if (metaSuper !== null) {
      scanner.tag = tagOfSuper(metaSuper);
      const trees = new Trees(meta, known, scanner, memory, null);
      if (trees.scannedAtSeq !== null) {
        this.report.notes.push('An older version of the tree of log trees replaces the lost one. '
          + 'If the only leaf of a later commit is damaged too, its changes are not listed.');
      }
      return trees;
    }
    const finder = new RootFinder(scanner, deviceBlocks(meta, 'large'), memory);
    this.lastBlkno = finder.lastBlkno;
    if (this.lastBlkno === 0) {
      throw new WrongDeviceError(meta, 'no_metadata', 'has no super block and no metadata of the '
        + `volume on ${data.path}; check the device name, or restore a dump with load-metadata`);
    }
    scanner.tag = finder.deriveTag();
    const roots = finder.find(null);
    if (roots.fsRoot === null && roots.logs.length === 0 && !finder.isPristine) {
      throw ambiguous(`${meta.path}: the super block and all roots are lost, so no file is left to `
        + 'save; restore a dump with load-metadata, or rebuild the volume from its archive');
    }
    const source = this.supers.meta !== null ? 'the outdated super block'
      : this.supers.data === undefined ? 'the later mkfs' : 'the data device\'s super block';
    this.report.notes.push(`The quorum slots and sizes come from ${source}. `
      + 'If they had been changed, repeat change-quorum-config or resize-devices.');
    return new Trees(meta, scannedSuper(known, roots, meta, data), scanner, memory, roots);
  }

  private async replaySyncLogs(trees: Trees, isOutdated: boolean): Promise<SyncLogs> {
    const { supers, opts } = this;
    const logs = new SyncLogs(trees, {
      valid: this.metaSuper?.sb ?? null, isRolledBack: isOutdated && opts.keepsSuper === true,
      mayDiscard: opts.discardsSyncLog === true, forcesReplay: opts.replaysSyncLog === true,
      hasOutput: opts.output !== undefined,
      acceptsOutdated: opts.rollback !== undefined ||
        [opts.keepsSuper, opts.discardsSyncLog, opts.replaysSyncLog].includes(true),
      discardsOutdated: opts.rollback !== undefined,
      isDryRun: opts.dryRun === true, hasDataSuper: supers.data !== undefined,
      data: this.fileData, random: opts.random,
    });
    // After a mkfs of both devices, nothing shows whether the former volume had the log on.
    const isUnknown = supers.isReformatted && supers.data === undefined;
    if (this.known.syncLog === true || isUnknown) await logs.replay();
    this.report.notes.push(...logs.notes);
    return logs;
  }

  /**
   * The blocks of file data that the data device has lost.
   * @throws WRONG_DEVICE (EINVAL) after reporting the files that may be affected
   */
  private async lostData(trees: Trees, survey: Survey, tails: Tails, claimed: BlockRange[]):
      Promise<BlockRange[]> {
    const { data: dev, opts, report } = this;
    const isIdentified = this.supers.data !== undefined || hasUuid(dev, this.known.uuid);
    const stored = tails.all.filter(({ blkno }) => trees.replayed?.data.has(blkno) !== true);
    const verdict = judgeDataDevice(
      { dev, isIdentified, written: survey.written, claimed, tails: stored }, opts);
    const { files, count } =
      filesIn(trees, verdict.doubtful, verdict.doubt, survey.walk.fs.parents);
    if (verdict.refusal === undefined) {
      report.doubtfulFileCount = count;
      report.notes = [...report.notes, ...verdict.notes,
        ...files.map(({ message, path = '?' }) => `Verify '${path}': ${message}.`)];
      if (count > files.length) {
        report.notes.push(`The data of ${count - files.length} more files is in doubt. Verify all `
          + `files with an inode number above ${files.at(-1)?.ino ?? 0}.`);
      }
      return verdict.lost;
    }
    this.exclusion.verify();
    if (files.length > 0) {
      await opts.onPlan?.({ ...report, status: 'not-repaired', damage: files, notes: [] });
    }
    const affected = count === 0 ? '' : ` (affected files: ${count})`;
    throw new WrongDeviceError(dev, verdict.refusal.id, verdict.refusal.text + affected);
  }

  private async plan(plan: Plan, survey: Survey, evidence: Evidence,
    mismatches: Mismatch[], overwritten: readonly BlockRange[], { discarded }: SyncLogs,
    rollback: RollbackPlan): Promise<Build> {
    const { known, opts, opts: { output, random }, scanner } = this;
    const { trees, edits } = plan;
    const qconf = quorumFor(known, opts.slots);
    const now = opts.clock.now();
    // Lost commits may have used further seqs, data versions and inode numbers (load_gap.ts).
    const former = output && await countersOn(output, known.hdr.fsid);
    const lastSeq = trees.logs.reduce((most, { lt }) => Math.max(most, lt.getTransSeq),
      Math.max(known.seq, survey.most.seq, former?.seq ?? 0));
    edits.seq = counterAfterLoad(lastSeq, now);
    const aboveAll = Math.ceil((survey.most.ino + 1) / LOCK_INODE_GROUP_NR) * LOCK_INODE_GROUP_NR;
    const nextIno = Math.max(known.nextIno, aboveAll);
    // The new seq hides a rollback from the server, so the inode numbers have to show it.
    const isLikeLoad = this.metaSuper === null || rollback.advancesInos;
    const loggedData = trees.replayed?.data ?? new Map<number, Uint8Array>();
    const outcome = makePlan(plan, survey, evidence, mismatches, {
      now: { sec: BigInt(now.sec), nsec: now.nsec }, isAllArchived: opts.isAllArchived === true,
      keepsUnverified: opts.keepsUnverified === true, overwritten,
      keepsPermissions: opts.keepsPermissions === true, isSuperLost: this.metaSuper === null,
      data: overlayDevice(this.data, loggedData), discarded,
      nextIno: isLikeLoad ? nextInoAfterLoss(nextIno, now, null) : nextIno,
    });
    Object.assign(this.report, { losses: outcome.losses, recovered: outcome.recovered });
    this.report.notes.push(...outcome.notes);
    if (outcome.losses.some((l) => l.kind === 'unverified' && l.newPath !== undefined)) {
      this.report.notes.push('Only root can read unverified files in lost+found.');
    }
    // Without the super block, only blocks beyond the recorded sizes show that the volume grew.
    const total = (recorded: number, used: number, device: number): number =>
      (used < recorded ? recorded : device);
    const totalMetaBlocks = output === undefined
      ? total(known.totalMetaBlocks, this.lastBlkno, trees.sb.totalMetaBlocks)
      : deviceBlocks(output, 'large');
    const hasBadOptions = this.report.damage.some((f) => f.id === 'CHK_SUPER_VOLOPT');
    const build: Build = {
      edits, target: output ?? this.meta, loggedData,
      sb: {
        ...trees.sb, id: 0, flags: FLAG_IS_META_BDEV, seq: edits.seq + 1, nextIno: outcome.nextIno,
        qconf, ...hasBadOptions ? { volopt: NO_VOLOPT } : {},
      },
      options: {
        random, totalMetaBlocks,
        totalDataBlocks: Math.min(deviceBlocks(this.data, 'small'),
          total(known.totalDataBlocks, survey.most.dataBlkno, trees.sb.totalDataBlocks)),
        ...output !== undefined ? {} : { placement: {
          isUsable: (blkno) => blkno >= totalMetaBlocks
            || (trees.mayOverwrite(blkno) && !this.isOutdatedBlock(blkno)),
          headerSeq: () => taggedSeq(scanner.tag ?? 0, random),
        } },
      },
    };
    await checkSpace(build, survey.itemBytes + edits.size * EDIT_BYTES_MAX,
      this.progress('planning'));
    return build;
  }

  private async write(build: Build | null, badQuorum: readonly number[], isMetaValid: boolean,
    rollback: RollbackPlan): Promise<void> {
    const { meta, data, known, supers, exclusion, opts } = this;
    assert(opts.dryRun !== true, 'a dry run writes nothing');
    assert(build !== null || this.report.losses.length === 0, 'losses come with new trees');
    const writesFileData = build !== null && build.loggedData.size > 0;
    const outdatesInput = opts.output !== undefined && known.syncLog === true;
    // The original of an old metadata device may still be in use.
    const usesData = writesFileData || outdatesInput || rollback.isAccepted;
    if (usesData) await this.fileData.refuseMounted();

    this.isWriting = true;
    opts.onWrite?.();
    let sb = known;
    if (build !== null) {
      const lockable = opts.output === undefined ? await this.deviceToLock(isMetaValid) : null;
      sb = await exclusion.locked(lockable, () => {
        assert(exclusion.isLocked || lockable === null,
          'a volume that can be mounted is locked while its free space is written');
        return this.commit(build, rollback.older);
      });
    } else if (badQuorum.length > 0) {
      await writeSmall(exclusion.guard(meta),
        [...quorumBlocks(sb.hdr.fsid)].filter(([blkno]) => badQuorum.includes(blkno)));
    }

    // The old device and any copies are outdated now. With a wrong clock, the new seq can be below
    // the stamp of an earlier repair.
    const isBelowStamp = build !== null &&
      await newerStamp(data, sb.hdr.fsid, () => Promise.resolve(sb)) !== null;
    const needsStamp = writesFileData || isBelowStamp;
    if (needsStamp || outdatesInput) {
      // A repetition must not pass for one without this loss.
      const hasDiscarded = this.report.losses.some(({ kind }) => kind === 'fsync');
      try {
        await writeDataStamp(data, sb, sb.seq, hasDiscarded ? 0 : known.seq);
        await data.flush();
      } catch (e) {
        if (needsStamp) throw e;
        opts.onWarning?.(`${meta.path} can still be mounted by mistake, so remove or erase it: ` +
          asScoutfsError(e).message);
      }
    }

    const copy = new Reporter(1);
    readSuper(data, false, copy);
    // A mount also compares the sizes in the data device's copy with the devices.
    if (supers.data === undefined || copy.findings.length > 0
        || supers.data.totalMetaBlocks > sb.totalMetaBlocks
        || supers.data.totalDataBlocks > sb.totalDataBlocks) {
      await writeDataSuper(data, sb);
    }
    if (rollback.isAccepted) await clearRollback(opts.output ?? meta, data, sb);
  }

  private async deviceToLock(isMetaValid: boolean): Promise<Device | null> {
    const fallback = isMetaValid ? this.meta : null;
    // Without a data super block nothing can mount, and the lock only excludes another repair.
    if (this.supers.data === undefined) return fallback;

    const mayBeUnwritable = this.opts.discardsSyncLog === true;
    return mayBeUnwritable && !await this.fileData.isLockable() ? fallback : this.data;
  }

  private async commit(build: Build, older: DeviceRole | null): Promise<SuperBlock> {
    const { exclusion } = this;
    const isInPlace = build.target === this.meta;
    assert(isInPlace === (build.options.placement !== undefined)
      && isInPlace === (this.opts.output === undefined), 'with --output, the old device is kept');
    assert(!isInPlace || !this.supers.isReformatted, 'another volume is never overwritten');
    const target = isInPlace ? exclusion.guard(this.meta) : build.target;
    // Whatever the output device held is invalid from the first write on.
    if (!isInPlace) await writeSmall(target, [[SUPER_BLKNO, newBlock('small')]]);
    const sb = await writeTrees({ ...build, target }, this.progress('writing'));
    await verify(target, sb, this.progress('verifying'));
    assert(sb.seq > this.known.seq && sb.hdr.fsid === this.known.hdr.fsid,
      'the new super block is a later one of the same volume');
    exclusion.verify();
    await this.fileData.write(build.loggedData);
    if (older !== null) await recordRollback(target, sb, older);
    await writeSmall(target, quorumBlocks(sb.hdr.fsid));
    await writeSmall(target, [[SUPER_BLKNO, superBlockOf(sb)]]);
    return sb;
  }
}

function reformatted({ path }: Device): Finding {
  return {
    id: 'CHK_SUPER_UUID', message: `${path} was formatted again; its former volume is recovered`,
  };
}
