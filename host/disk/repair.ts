/**
 * `scoutfs repair`: makes a damaged, unmounted volume consistent, and reports every loss.
 *
 * A repair plans by reading only. It then writes all items into a new fs tree beside the damaged
 * trees, as a rebuild does, and switches to it with the super block.
 *
 *   supers.ts    super blocks; refusals            planner.ts   the edits and the losses
 *   trees.ts     roots and parents                 commit.ts    the writes
 *   survey.ts    the walk of `check`
 *
 * Invariants
 *   - a consistent volume is not written
 *   - a file is unchanged or named in the report; it never gets a hole or another file's blocks
 *   - the report is complete before the first write, and an interrupted repair changes nothing
 *
 * Design: decisions/0031-repair-by-rebuilding.md.
 */
import { BLOCK_SM_SIZE, DATA_DEV_START_BLKNO, FLAG_IS_META_BDEV, LOCK_INODE_GROUP_NR, SUPER_BLKNO }
  from '../core/format.js';
import type { SuperBlock } from '../core/format.js';
import { counterAfterLoad } from '../core/load_gap.js';
import type { Clock } from '../env/clock.js';
import type { Device } from '../env/device.js';
import type { Random } from '../env/random.js';
import { ScoutfsError, asScoutfsError } from '../observe/errors.js';
import { deviceBlocks, newBlock } from './block.js';
import type { Mismatch } from './check/ledger.js';
import { MemoryBudget } from './check/memory.js';
import { Reporter } from './check/report.js';
import type { Finding } from './check/report.js';
import { checkSupers, readSuper } from './check/super.js';
import { refuseContents } from './dump/target.js';
import type { SlotConfig } from './quorum_slots.js';
import { withReadahead } from './read_only.js';
import { quorumBlocks, superBlockOf } from './rebuild/rebuild.js';
import { checkSpace, verify, writeDataSuper, writeSmall, writeTrees } from './repair/commit.js';
import type { Build, Progress } from './repair/commit.js';
import { overwrittenBlocks } from './repair/data_device.js';
import { Edits } from './repair/edits.js';
import { Evidence } from './repair/history.js';
import { ambiguous } from './repair/losses.js';
import type { Loss, NamedInode } from './repair/losses.js';
import { Plan } from './repair/plan.js';
import { makePlan } from './repair/planner.js';
import { RootFinder } from './repair/roots.js';
import { Scanner, taggedSeq } from './repair/scan.js';
import type { NextData } from './repair/scan.js';
import { badQuorumBlocks, correctedSuper, identify, quorumFor, readSuperOrNull, refusal,
  refuseForeign, refuseMounted, scannedSuper, tagOfSuper } from './repair/supers.js';
import { Survey } from './repair/survey.js';
import type { BlockRange } from './repair/survey.js';
import { Trees } from './repair/trees.js';
import { sizeText } from './sizes.js';
import type { RawSuper } from './super.js';

export { LOSSES } from './repair/losses.js';
export type { Loss, NamedInode } from './repair/losses.js';

/** Space that one edit may take in a leaf. */
const EDIT_BYTES_MAX = 1024;
const NO_VOLOPT = { setBits: 0n, dataAllocZoneBlocks: 0, futureExpansion: [] };

export type RepairStep = 'scanning' | 'checking' | 'planning' | 'writing' | 'verifying';

export interface RepairOptions {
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
  /** The data device is this volume's, and so many bytes at its start were overwritten. */
  dataOverwrittenBytes?: number | undefined;
  /** Replaces the quorum's slots. */
  slots?: readonly SlotConfig[] | undefined;
  /** Lets scans skip the holes of an image file. */
  nextData?: NextData | undefined;
  /** Default: half of the machine's memory, at least 1 GiB. */
  memoryLimitBytes?: number;
  random: Random;
  clock: Pick<Clock, 'now'>;
  onProgress?: (step: RepairStep, done: number, total: number) => void;
  /** Receives the report before the first write, so that no interruption can lose it. */
  onPlan?: (report: RepairReport) => void | Promise<void>;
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
}

/**
 * @throws before anything is written: IN_USE (EBUSY), NO_SPACE (ENOSPC), CHECK_MEMORY (ENOMEM),
 *   WRONG_DEVICE, BAD_SUPER, NO_SLOTS, BAD_SLOTS, EXISTING_CONTENTS (EINVAL)
 */
export async function repairVolume(meta: Device, data: Device, opts: RepairOptions):
    Promise<RepairReport> {
  const [metaSuper, dataSuper] = [await readMetaSuper(meta), await readSuperOrNull(data)];
  const repair = new Repair(meta, data, metaSuper, dataSuper?.sb, opts);
  try {
    await repair.run();
    return repair.report;
  } catch (e) {
    const { errno, message } = asScoutfsError(e);
    if (errno !== 'EUCLEAN' && !repair.isWriting) throw e;
    const advice = errno === 'EIO' ? '; repair again, with --output if the device is failing' : '';
    return { ...repair.report, status: 'not-repaired', reason: message + advice };
  }
}

async function readMetaSuper(meta: Device): Promise<RawSuper | null> {
  return await readSuperOrNull(meta) ?? correctedSuper(meta);
}

class Repair {
  readonly report: RepairReport =
    { status: 'consistent', damage: [], losses: [], recovered: [], notes: [] };

  isWriting = false;
  /** The valid super block that identifies the volume. */
  private readonly known: SuperBlock;
  private readonly memory: MemoryBudget;
  private readonly scanner: Scanner;
  private lastBlkno = 0;

  constructor(private readonly meta: Device, private readonly data: Device,
    private readonly metaSuper: RawSuper | null, private readonly dataSb: SuperBlock | undefined,
    private readonly opts: RepairOptions) {
    this.known = identify(meta, metaSuper?.sb, data, dataSb);
    this.memory = new MemoryBudget(opts.memoryLimitBytes);
    this.scanner = new Scanner(withReadahead(meta), this.known.hdr.fsid, opts.nextData,
      this.progress('scanning'));
  }

  async run(): Promise<void> {
    const { meta, data, known, opts, report } = this;
    const badQuorum = badQuorumBlocks(meta, known);
    if (opts.isCrashed !== true) await refuseMounted(meta, known, badQuorum.keys());
    if (opts.output !== undefined && opts.force !== true) await refuseContents(opts.output);
    if (this.dataSb === undefined && opts.dataOverwrittenBytes === undefined) {
      await refuseForeign(data, 'check the device name');
    }
    // A device that was formatted again still has most of the old blocks.
    if (this.metaSuper === null && opts.output === undefined) {
      await refuseForeign(meta, 'check the device name, or leave it as it is with --output');
    }
    const supers = new Reporter(Infinity);
    checkSupers(meta, data, supers);
    report.damage = [...supers.findings, ...[...badQuorum.values()].flat()];
    const trees = this.findTrees();
    const edits = new Edits(trees);
    const survey = new Survey(trees, edits, this.progress('checking'));
    const overwritten = this.overwritten(trees, survey);
    const evidence = new Evidence(trees, survey);
    const mismatches = survey.identify(
      [...evidence.claimedBlocks(), ...overwritten === null ? [] : [overwritten]]);
    report.damage.push(...survey.damage);
    // A bad quorum block or data super block alone needs no new trees.
    const needsTrees = await readSuperOrNull(meta) === null || survey.damage.length > 0
      || overwritten !== null || opts.output !== undefined || opts.slots !== undefined
      || (this.dataSb !== undefined && supers.findings.length > 0);
    const build = needsTrees
      ? await this.plan(new Plan(trees, edits), survey, evidence, mismatches, overwritten) : null;
    if (report.damage.length > 0 || report.losses.length > 0) {
      report.status = report.losses.length > 0 ? 'repaired-with-loss' : 'repaired';
    }
    await opts.onPlan?.(report);
    if (opts.dryRun === true) return;
    this.isWriting = true;
    const sb = build === null ? known : await this.commit(build);
    if (build === null && badQuorum.size > 0) {
      await writeSmall(meta, [...quorumBlocks(sb.hdr.fsid)].filter(([b]) => badQuorum.has(b)));
    }
    const copy = new Reporter(1);
    readSuper(data, false, copy);
    // A mount also compares the sizes in the data device's copy with the devices.
    const isTooLarge = (this.dataSb?.totalMetaBlocks ?? 0) > sb.totalMetaBlocks;
    if (copy.findings.length > 0 || isTooLarge) await writeDataSuper(data, sb);
  }

  private progress(step: RepairStep): Progress {
    return (done, total) => this.opts.onProgress?.(step, done, total);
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
      throw refusal('WRONG_DEVICE', `${meta.path}: has no valid super block and no metadata of the `
        + `volume on ${data.path}; check the device name, or restore a dump with load-metadata`);
    }
    scanner.tag = finder.deriveTag();
    const roots = finder.find(null);
    if (roots.fsRoot === null && roots.logs.length === 0 && !finder.isPristine) {
      throw ambiguous(`${meta.path}: the super block and all roots are lost, so no file is left to `
        + 'save; restore a dump with load-metadata, or rebuild the volume from its archive');
    }
    this.report.notes.push('The quorum slots and sizes come from the data device\'s super block. '
      + 'If they had been changed, repeat change-quorum-config or resize-devices.');
    return new Trees(meta, scannedSuper(known, roots, meta, data), scanner, memory, roots);
  }

  /** The blocks of file data that were overwritten at the start of the data device, if any. */
  private overwritten(trees: Trees, { written }: Survey): BlockRange | null {
    const bytes = this.opts.dataOverwrittenBytes;
    if (bytes === undefined && this.dataSb !== undefined) return null;
    const end = Math.min(written.totalBlocks, bytes === undefined
      ? overwrittenBlocks(this.data, trees, written) : Math.ceil(bytes / BLOCK_SM_SIZE));
    if (!written.hasAny(0, end)) return null;
    if (bytes === undefined) {
      this.report.notes.push(`The first ${sizeText(end * BLOCK_SM_SIZE)} of the data device are `
        + 'zeros and count as overwritten. Use --data-overwritten to state another size.');
    }
    return [DATA_DEV_START_BLKNO, end - 1];
  }

  private async plan(plan: Plan, survey: Survey, evidence: Evidence,
    mismatches: Mismatch[], overwritten: BlockRange | null): Promise<Build> {
    const { known, opts, opts: { output, random }, scanner } = this;
    const { trees, edits } = plan;
    const qconf = quorumFor(known, opts.slots);
    const now = opts.clock.now();
    // Lost commits may have used further seqs, data versions and inode numbers (load_gap.ts).
    const lastSeq = trees.logs.reduce((most, { lt }) => Math.max(most, lt.getTransSeq),
      Math.max(known.seq, survey.most.seq));
    edits.seq = counterAfterLoad(lastSeq, now);
    const aboveAll = Math.ceil((survey.most.ino + 1) / LOCK_INODE_GROUP_NR) * LOCK_INODE_GROUP_NR;
    const nextIno = Math.max(known.nextIno, aboveAll);
    const outcome = makePlan(plan, survey, evidence, mismatches, {
      now: { sec: BigInt(now.sec), nsec: now.nsec }, isAllArchived: opts.isAllArchived === true,
      keepsUnverified: opts.keepsUnverified === true, overwritten,
      keepsPermissions: opts.keepsPermissions === true, data: this.data,
      isSuperLost: this.metaSuper === null,
      nextIno: this.metaSuper === null ? counterAfterLoad(nextIno, now) : nextIno,
    });
    Object.assign(this.report, { losses: outcome.losses, recovered: outcome.recovered });
    this.report.notes.push(...outcome.notes);
    if (outcome.losses.some((l) => l.kind === 'unverified' && l.newPath !== undefined)) {
      this.report.notes.push('Only root can read unverified files in lost+found. To leave them in '
        + 'place instead, repair with --keep-unverified.');
    }
    // Without the super block, only blocks beyond the recorded sizes show that the volume grew.
    const total = (recorded: number, used: number, device: number): number =>
      (used < recorded ? recorded : device);
    const totalMetaBlocks = output === undefined
      ? total(known.totalMetaBlocks, this.lastBlkno, trees.sb.totalMetaBlocks)
      : deviceBlocks(output, 'large');
    const hasBadOptions = this.report.damage.some((f) => f.id === 'CHK_SUPER_VOLOPT');
    const build: Build = {
      edits, target: output ?? this.meta,
      sb: {
        ...trees.sb, id: 0, flags: FLAG_IS_META_BDEV, seq: edits.seq + 1, nextIno: outcome.nextIno,
        qconf, ...hasBadOptions ? { volopt: NO_VOLOPT } : {},
      },
      options: {
        random, totalMetaBlocks,
        totalDataBlocks: total(known.totalDataBlocks, survey.most.dataBlkno,
          trees.sb.totalDataBlocks),
        ...output !== undefined ? {} : { placement: {
          isUsable: (blkno) => blkno >= totalMetaBlocks || trees.mayOverwrite(blkno),
          headerSeq: () => taggedSeq(scanner.tag ?? 0, random),
        } },
      },
    };
    await checkSpace(build, survey.itemBytes + edits.size * EDIT_BYTES_MAX,
      this.progress('planning'));
    return build;
  }

  private async commit(build: Build): Promise<SuperBlock> {
    const { target } = build;
    // Whatever the output device held is invalid from the first write on.
    if (target !== this.meta) await writeSmall(target, [[SUPER_BLKNO, newBlock('small')]]);
    const sb = await writeTrees(build, this.progress('writing'));
    await verify(target, sb, this.progress('verifying'));
    const again = await readMetaSuper(this.meta);
    if (again?.sb.hdr.crc !== this.metaSuper?.sb.hdr.crc) {
      throw new ScoutfsError('IN_USE', 'EBUSY', {
        message: `${this.meta.path}: the super block changed during the repair, so a host has the `
          + 'volume mounted; unmount it there and repair again',
      });
    }
    await writeSmall(target, quorumBlocks(sb.hdr.fsid));
    await writeSmall(target, [[SUPER_BLKNO, superBlockOf(sb)]]);
    return sb;
  }
}
