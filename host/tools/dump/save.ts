/**
 * Dumps the metadata of an unmounted volume or a snapshot: every reachable block, unchanged.
 *
 * `scoutfs check` reads exactly those blocks, including corrupt ones, so it runs first, on a device
 * wrapper that records the reads. That also yields the volume's state. The blocks are then read
 * again in device order and written to the dump, after the quorum blocks and before the super
 * block.
 *
 *   super 16 ─ check ─▶ which blocks ─▶ head │ small 17..31 │ large, ascending │ small 16 │ end
 *
 * Free blocks are omitted. So is the data device, whose super block only repeats fields of the
 * metadata device's. Spec: dump.md 2 and 3.
 */
import { BLOCK_LG_SIZE, BLOCK_SM_SIZE, QUORUM_BLKNO, QUORUM_BLOCKS, SUPER_BLKNO } from
  '../../core/format.js';
import type { SuperBlock } from '../../core/format.js';
import type { Device } from '../../env/device.js';
import { alignedMemory } from '../../env/device.js';
import type { Random } from '../../env/random.js';
import { ScoutfsError } from '../../observe/errors.js';
import { newBlock } from '../../disk/block.js';
import { checkVolume } from '../check.js';
import type { CheckReport, Finding } from '../check.js';
import { checkUnmounted } from '../in_use.js';
import { randomFsid, randomUuid } from '../mkfs.js';
import { dataSuperBlock } from '../prepare_empty_data_device.js';
import { configuredSlots, slotArray } from '../../disk/quorum_slots.js';
import { readOnlyDevice } from '../../disk/read_only.js';
import { anonymousStage } from '../rewrite/anonymous.js';
import { quorumBlocks, rebuild, superBlockOf } from '../rewrite/rewrite.js';
import { checkIsMeta, readOfflineSuper, uuidText } from '../../disk/super.js';
import type { RawSuper } from '../../disk/super.js';
import type { DumpHead } from './head.js';
import { encodeHead } from './head.js';
import { DUMP_VERSION, RECORD } from './records.js';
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
export type DumpStep = 'checking' | 'dumping';

export interface DumpOptions {
  /** The name and version that the dump records. */
  program: string;
  /** All hosts that had it mounted have crashed: skip the check for active mounts. */
  isCrashed?: boolean;
  random: Random;
  /** Replace names and values (rebuild/anonymous.ts). */
  anonymous?: boolean;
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
function watched(meta: Device): { device: Device; isRead: Uint8Array } {
  const isRead = new Uint8Array(Math.floor(meta.sizeBytes / BLOCK_LG_SIZE));
  const device = readOnlyDevice(meta.path, meta.sizeBytes, (offset, buf) => {
    if (buf.length === BLOCK_LG_SIZE) isRead[offset / BLOCK_LG_SIZE] = 1;
    meta.readSync(offset, buf);
  });
  return { device, isRead };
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

/** The dump head for a checked volume. */
function headOf(sb: SuperBlock, report: CheckReport, program: string, blocks: number): DumpHead {
  return {
    dumpVersion: DUMP_VERSION, program, fsid: sb.hdr.fsid.toString(16), uuid: uuidText(sb.uuid),
    formatVersion: sb.fmtVers, totalMetaBlocks: sb.totalMetaBlocks,
    totalDataBlocks: sb.totalDataBlocks, blocks,
    mappedDataBlocks: report.summary.mappedDataBlocks, anonymous: false,
    mountedClients: report.summary.mountedClients,
    findings: report.findings.slice(0, FINDINGS_KEPT).map(findingText),
    findingsNr: report.findings.length,
  };
}

/** Writes the volume's blocks one after another. */
class BlockDump {
  readonly unreadable: number[] = [];
  private readonly buffers = Array.from({ length: BUFFERS }, () => alignedMemory(BLOCK_LG_SIZE));
  private taken = 0;

  constructor(private readonly meta: Device, private readonly writer: DumpWriter) {}

  async small(blkno: number): Promise<void> {
    const block = newBlock('small');
    await this.meta.read(blkno * BLOCK_SM_SIZE, block);
    await this.writer.add(RECORD.small, blkno, block);
  }

  async large(blkno: number): Promise<void> {
    const buffer = this.buffers[this.taken++ % BUFFERS] as Uint8Array;
    try {
      await this.meta.read(blkno * BLOCK_LG_SIZE, buffer);
    } catch {
      this.unreadable.push(blkno);
      await this.writer.add(RECORD.unreadable, blkno);
      return;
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
async function dumpAnonymous(meta: Device, { sb }: RawSuper, report: CheckReport,
  writer: DumpWriter, opts: DumpOptions, blocks: number): Promise<DumpHead> {
  const { random } = opts;
  const identity = {
    fsid: randomFsid(random), uuid: randomUuid(random), qconf: loopbackSlots(sb),
  };
  const shown = { ...sb, ...identity, hdr: { ...sb.hdr, fsid: identity.fsid } };
  const head = {
    ...headOf(shown, report, opts.program, blocks), anonymous: true, mountedClients: 0,
    findings: [...new Set(report.findings.map((f) => f.id))],
  };
  await writer.add(RECORD.head, 0, encodeHead(head));
  let written = 0;
  const { sb: built } = await rebuild(meta, sb, {
    write: (blkno, block) => {
      written++;
      opts.onProgress?.('dumping', written, Math.max(written, blocks));
      return writer.add(RECORD.block, blkno, block);
    },
  }, {
    totalMetaBlocks: sb.totalMetaBlocks, totalDataBlocks: sb.totalDataBlocks, random, identity,
    stages: [anonymousStage(random.bytes(KEY_BYTES))], keepFaults: true,
  });
  for (const [blkno, block] of quorumBlocks(identity.fsid)) {
    await writer.add(RECORD.small, blkno, block);
  }
  await writer.add(RECORD.small, SUPER_BLKNO, superBlockOf(built));
  return { ...head, blocks: written };
}

/** Writes the blocks unchanged. */
async function dumpBlocks(meta: Device, isRead: Uint8Array, head: DumpHead, writer: DumpWriter,
  opts: DumpOptions): Promise<number[]> {
  await writer.add(RECORD.head, 0, encodeHead(head));
  const dump = new BlockDump(meta, writer);
  for (let i = 0; i < QUORUM_BLOCKS; i++) await dump.small(QUORUM_BLKNO + i);
  let done = 0;
  for (let b = isRead.indexOf(1); b !== -1; b = isRead.indexOf(1, b + 1)) {
    await dump.large(b);
    done++;
    opts.onProgress?.('dumping', done, head.blocks);
  }
  await dump.small(SUPER_BLKNO);
  return dump.unreadable;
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
  const { device, isRead } = watched(meta);
  const report = await checkVolume(device, dataStandIn(meta, raw.sb), {
    onProgress: (done, total) => opts.onProgress?.('checking', done, total),
  });
  const blocks = isRead.reduce((n, one) => n + one, 0);
  const writer = new DumpWriter(sink);
  let head = headOf(raw.sb, report, opts.program, blocks);
  let unreadable: number[] = [];
  if (opts.anonymous === true) {
    head = await dumpAnonymous(meta, raw, report, writer, opts, blocks);
  } else {
    unreadable = await dumpBlocks(meta, isRead, head, writer, opts);
  }
  if (Buffer.compare((await readOfflineSuper(meta)).block, raw.block) !== 0) {
    throw new ScoutfsError('CHANGED', 'EBUSY', {
      message: `${meta.path}: was written to while it was read; unmount it on all hosts`,
    });
  }
  opts.confirm?.();
  await writer.end(head.blocks);
  return { head, bytes: writer.writtenBytes, unreadable };
}
