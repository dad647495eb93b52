/**
 * Dumps the metadata of an unmounted volume or a snapshot: every reachable block, unchanged.
 *
 * `scoutfs check` reads exactly those blocks, including corrupt ones, so it runs first, on a device
 * wrapper that records the reads. That also yields the volume's state. The blocks are then written
 * in device order, after the quorum blocks and before the super block. They come from the spool
 * (spool.ts), or else from the device. Without the check, references.ts finds them.
 *
 *   super 16 ─ check ─▶ which blocks ─▶ head │ small 17..31 │ large, ascending │ small 16 │ end
 *
 * Free blocks are omitted. So is the data device, whose super block only repeats fields of the
 * metadata device's. The dump has the replayed sync logs as commits, and has the log off: a load
 * onto the same device would otherwise revive them. Spec: dump.md 2 and 3.
 */
import { BLOCK_LG_SIZE, BLOCK_SM_SIZE, QUORUM_BLKNO, QUORUM_BLOCKS, SUPER_BLKNO } from
  '../../core/format.js';
import type { SuperBlock } from '../../core/format.js';
import type { Device } from '../../env/device.js';
import { alignedMemory } from '../../env/device.js';
import type { Random } from '../../env/random.js';
import { realSyncScratch } from '../../env/scratch.js';
import { ScoutfsError, asScoutfsError } from '../../observe/errors.js';
import { newBlock } from '../../disk/block.js';
import { ReplayedView } from '../../server/sync_log_view.js';
import { checkVolume } from '../check.js';
import type { CheckReport, Finding } from '../check.js';
import { MemoryBudget } from '../check/memory.js';
import { BlockSet } from '../check/table.js';
import { usedBlocksOf } from '../check/walk.js';
import { checkUnmounted } from '../../disk/in_use.js';
import { randomFsid, randomUuid } from '../mkfs.js';
import { dataSuperBlock } from '../prepare_empty_data_device.js';
import { configuredSlots, slotArray } from '../../disk/quorum_slots.js';
import { readOnlyDevice } from '../../disk/read_only.js';
import { anonymized } from '../rewrite/anonymous.js';
import { quorumBlocks, superBlockOf, writeVolume } from '../rewrite/rewrite.js';
import { openSource } from '../rewrite/source.js';
import { checkIsMeta, readOfflineSuper, uuidText } from '../../disk/super.js';
import { snapshotDevice } from '../snapshot.js';
import type { DumpHead } from './head.js';
import { encodeHead } from './head.js';
import { DUMP_VERSION, RECORD } from './records.js';
import { ReferenceWalk } from './references.js';
import type { Spool } from './spool.js';
import { BUFFERS, DumpWriter } from './writer.js';
import type { DumpSink } from './writer.js';

/** Findings recorded in the head of a dump. */
const FINDINGS_KEPT = 100;
const FINDING_CHARS_MAX = 1000;
const KEY_BYTES = 32;
/** 127.0.0.1 */
const LOOPBACK = 0x7f000001;
/** As in the documentation's examples. */
const FIRST_PORT = 12345;
const SUPER_OFFSET = SUPER_BLKNO * BLOCK_SM_SIZE;

/** The current step: finding the blocks, or writing them. */
export type DumpStep = 'checking' | 'listing' | 'dumping';

export interface DumpOptions {
  /** The name and version that the dump records. */
  program: string;
  /** All hosts that had it mounted have crashed: skip the check for active mounts. */
  isCrashed?: boolean;
  /** Set if the device is a held commit, whose free blocks are still being written. */
  held?: { hasLateMounts: boolean };
  random: Random;
  /** Replace names and values (rewrite/anonymous.ts). */
  anonymous?: boolean;
  /** Verify the blocks, but not the items in them. Not for anonymous dumps. */
  skipsCheck?: boolean;
  /** Called before the first write with the result, which is updated as corruption is found. */
  onStart?: (dumped: Dumped) => void;
  /** Called after the last read. If it throws, the dump gets no end record and cannot be loaded. */
  confirm?: () => void;
  onProgress?: (step: DumpStep, done: number, total: number) => void;
}

export interface Dumped {
  head: DumpHead;
  /** Size of the dump. */
  bytes: number;
  /** Blocks that could not be read. */
  unreadable: number[];
}

/** Wraps `meta` in a device that records which large blocks are read. */
function watched(meta: Device, blocks: BlockSet, spool: Spool | undefined): Device {
  return readOnlyDevice(meta.path, meta.sizeBytes, (offset, buf) => {
    const blkno = offset / BLOCK_LG_SIZE;
    const isNew = buf.length === BLOCK_LG_SIZE && !blocks.has(blkno);
    if (isNew) blocks.add(blkno);
    meta.readSync(offset, buf);
    if (isNew) spool?.add(blkno, buf);
  });
}

/** A stand-in data device that contains only the super block matching a metadata device. */
export function dataStandIn(meta: Device, sb: SuperBlock): Device {
  const block = dataSuperBlock(sb);
  return readOnlyDevice(`the data device of ${meta.path}`, sb.totalDataBlocks * BLOCK_SM_SIZE,
    (offset, buf) => {
      buf.fill(0);
      if (offset === SUPER_OFFSET) buf.set(block);
    });
}

function findingText(f: Finding): string {
  const path = f.path === undefined ? '' : ` path '${f.path}'`;
  return `${f.id}: ${f.message}${path}`.slice(0, FINDING_CHARS_MAX);
}

function findingsOf({ findings }: CheckReport): Pick<DumpHead, 'findings' | 'findingsNr'> {
  return {
    findings: findings.slice(0, FINDINGS_KEPT).map(findingText), findingsNr: findings.length,
  };
}

/** The dump head for a checked volume. */
function headOf(sb: SuperBlock, report: CheckReport, program: string, blocks: number): DumpHead {
  return {
    dumpVersion: DUMP_VERSION, program, fsid: sb.hdr.fsid.toString(16), uuid: uuidText(sb.uuid),
    formatVersion: sb.fmtVers, totalMetaBlocks: sb.totalMetaBlocks,
    totalDataBlocks: sb.totalDataBlocks, blocks,
    mappedDataBlocks: report.summary.mappedDataBlocks, anonymous: false,
    mountedClients: report.summary.mountedClients, checked: true, ...findingsOf(report),
  };
}

/** Writes the volume's blocks one after another. */
class BlockDump {
  private readonly buffers = Array.from({ length: BUFFERS }, () => alignedMemory(BLOCK_LG_SIZE));
  private taken = 0;

  constructor(private readonly meta: Device, private readonly writer: DumpWriter,
    private readonly dumped: Dumped, private readonly spool: Spool | undefined,
    private readonly walk: ReferenceWalk | null) {}

  async run(blocks: BlockSet, sb: SuperBlock, opts: DumpOptions): Promise<void> {
    await this.writer.add(RECORD.head, 0, encodeHead(this.dumped.head));
    for (let i = 0; i < QUORUM_BLOCKS; i++) await this.small(QUORUM_BLKNO + i);
    for (let blkno = 0, done = 0; done < blocks.size; blkno++) {
      if (!blocks.has(blkno)) continue;
      const packed = this.spool?.get(blkno) ?? null;
      await (packed === null ? this.large(blkno) : this.writer.addPacked(blkno, packed));
      done++;
      opts.onProgress?.('dumping', done, blocks.size);
    }
    if (sb.syncLog !== true) await this.small(SUPER_BLKNO);
    else await this.writer.add(RECORD.small, SUPER_BLKNO, superBlockOf({ ...sb, syncLog: false }));
  }

  private async small(blkno: number): Promise<void> {
    const block = newBlock('small');
    await this.meta.read(blkno * BLOCK_SM_SIZE, block);
    await this.writer.add(RECORD.small, blkno, block);
  }

  private async large(blkno: number): Promise<void> {
    const buffer = this.buffers[this.taken++ % BUFFERS] as Uint8Array;
    try {
      await this.meta.read(blkno * BLOCK_LG_SIZE, buffer);
    } catch {
      this.dumped.unreadable.push(blkno);
      await this.writer.add(RECORD.unreadable, blkno);
      return;
    }
    if (this.walk?.verify(blkno, buffer) === false) {
      Object.assign(this.dumped.head, findingsOf(this.walk.report));
    }
    await this.writer.add(RECORD.block, blkno, buffer);
  }
}

/** Loopback slots that replace the owner's addresses, for mounting on the host that analyzes it. */
function loopbackSlots(sb: SuperBlock): SuperBlock['qconf'] {
  const slots = configuredSlots(sb.qconf.slots)
    .map(({ nr }) => ({ nr, addr: LOOPBACK, port: FIRST_PORT + nr }));
  return { version: 1, slots: slotArray(slots) };
}

/**
 * Rebuilds the trees while writing the dump. The resulting volume has a new identity. Only the ids
 * of findings are recorded, because their messages contain names.
 */
async function dumpAnonymous(meta: Device, sb: SuperBlock, report: CheckReport,
  writer: DumpWriter, opts: DumpOptions, plain: DumpHead): Promise<DumpHead> {
  const [{ random }, { blocks }] = [opts, plain];
  const identity = {
    fsid: randomFsid(random), uuid: randomUuid(random), qconf: loopbackSlots(sb),
  };
  const shown = { ...sb, ...identity, hdr: { ...sb.hdr, fsid: identity.fsid } };
  const head = {
    ...plain, ...headOf(shown, report, opts.program, blocks), anonymous: true, mountedClients: 0,
    findings: [...new Set(report.findings.map((f) => f.id))],
  };
  await writer.add(RECORD.head, 0, encodeHead(head));
  let written = 0;
  const source = anonymized(openSource(meta, sb), random.bytes(KEY_BYTES), realSyncScratch);
  const { sb: built } = await writeVolume(source, sb, {
    write: (blkno, block) => {
      written++;
      opts.onProgress?.('dumping', written, Math.max(written, blocks));
      return writer.add(RECORD.block, blkno, block);
    },
  }, {
    totalMetaBlocks: sb.totalMetaBlocks, totalDataBlocks: sb.totalDataBlocks, random, identity,
    keepFaults: true,
  });
  for (const [blkno, block] of quorumBlocks(identity.fsid)) {
    await writer.add(RECORD.small, blkno, block);
  }
  await writer.add(RECORD.small, SUPER_BLKNO, superBlockOf({ ...built, syncLog: false }));
  return { ...head, blocks: written };
}

async function check(meta: Device, data: Device, opts: DumpOptions): Promise<CheckReport> {
  try {
    return await checkVolume(meta, data,
      { onProgress: (done, total) => opts.onProgress?.('checking', done, total) });
  } catch (e) {
    const { code, errno, message } = asScoutfsError(e);
    if (code !== 'CHECK_MEMORY' || opts.anonymous === true) throw e;
    throw new ScoutfsError(code, errno,
      { message: `${message}; a dump with --no-check needs little memory`, cause: e });
  }
}

/** The volume with the fsynced changes that a dump can hold. */
async function withSyncLogs(meta: Device, sb: SuperBlock, opts: DumpOptions):
Promise<{ source: Device; sb: SuperBlock; lacksFsyncs: boolean }> {
  if (sb.syncLog !== true) return { source: meta, sb, lacksFsyncs: false };
  if (opts.held !== undefined) return { source: meta, sb, lacksFsyncs: opts.held.hasLateMounts };

  // Without its logged data, a new file would show the former contents of its blocks.
  const view = await ReplayedView.of(meta, sb, opts.random, true);
  const source = view.sb === sb ? meta : snapshotDevice(view.meta, view.sb, new Map());
  return { source, sb: view.sb, lacksFsyncs: view.missing !== null };
}

/**
 * @throws BAD_SUPER (EIO, EINVAL for a data device), IN_USE (EBUSY), CHANGED (EBUSY) if the volume
 *   was written during the dump; CHECK_MEMORY (ENOMEM); the sink's errors
 */
export async function dumpVolume(meta: Device, sink: DumpSink, opts: DumpOptions):
Promise<Dumped> {
  const raw = await readOfflineSuper(meta);
  checkIsMeta(meta, raw.sb);
  if (opts.isCrashed !== true) await checkUnmounted(meta, raw.sb);
  const { source, sb, lacksFsyncs } = await withSyncLogs(meta, raw.sb, opts);
  const blocks = new BlockSet(new MemoryBudget());
  const spool = opts.anonymous === true ? undefined : sink.spool;
  const device = watched(source, blocks, spool);
  const data = dataStandIn(meta, sb);
  const walk = opts.skipsCheck !== true ? null : new ReferenceWalk(device, data, blocks, () =>
    opts.onProgress?.('listing', blocks.size, Math.max(blocks.size, usedBlocksOf(sb))));
  const report = walk?.report ?? await check(device, data, opts);
  const writer = new DumpWriter(sink);
  const dumped: Dumped = {
    head: { ...headOf(sb, report, opts.program, blocks.size), checked: walk === null },
    bytes: 0, unreadable: [],
  };
  if (sb.syncLog === true) dumped.head.sync_log = true;
  if (lacksFsyncs) dumped.head.lacks_fsyncs = true;
  opts.onStart?.(dumped);
  if (opts.anonymous === true) {
    dumped.head = await dumpAnonymous(source, sb, report, writer, opts, dumped.head);
  } else {
    await new BlockDump(source, writer, dumped, spool, walk).run(blocks, sb, opts);
  }
  if (Buffer.compare((await readOfflineSuper(meta)).block, raw.block) !== 0) {
    throw new ScoutfsError('CHANGED', 'EBUSY', {
      message: `${meta.path}: was written to while it was read; unmount it on all hosts`,
    });
  }
  opts.confirm?.();
  await writer.end(dumped.head.blocks);
  return { ...dumped, bytes: writer.writtenBytes };
}
