/**
 * Rebuilds a volume from the items of another: the same files in compact trees, on devices that may
 * have different sizes.
 *
 *   source ─▶ stages (offline) ─▶ fs tree
 *                              ├▶ search entries
 *                              └▶ data blocks in use ─▶ free space
 *
 * Log tree items end up in the fs tree, crashed mounts are dropped, and no work is pending. This is
 * the state that the original would have after recovery, merging and unmounting. Memory does not
 * grow with the number of files.
 *
 * Before loading, the caller verifies that the volume is consistent (`scoutfs check`). Spec:
 * dump.md 5.
 */
import {
  BLOCK_MAGIC_QUORUM, BLOCK_MAGIC_SUPER, DATA_ALLOC_MAX_ZONES, DATA_EXTENT_TYPE, DataExtentVal,
  FLAG_IS_META_BDEV, FS_ZONE, QUORUM_BLKNO, QUORUM_BLOCKS, SUPER_BLKNO, SuperBlock, XATTR_TYPE,
  Xattr,
} from '../../core/format.js';
import { fnv1a64 } from '../../core/hash.js';
import type { Device } from '../../env/device.js';
import type { Random } from '../../env/random.js';
import { ScoutfsError } from '../../observe/errors.js';
import { newBlock, sealBlock } from '../../disk/block.js';
import { BoundedCache } from '../../util/bounded_cache.js';
import { viewOf } from '../../util/bytes.js';
import { DataMap } from '../check/data_map.js';
import { NO_ROOT } from '../check/cursor.js';
import { KEY_FOURTH, KEY_TYPE, KEY_ZONE, newKey, num } from '../check/keys.js';
import { MemoryBudget } from '../check/memory.js';
import { parseTags } from '../check/xattr.js';
import { OFFLINE_SEQ } from '../../disk/super.js';
import { BlockOut } from './out.js';
import type { BlockSink, Placement } from './out.js';
import { openSource } from './source.js';
import type { Source } from './source.js';
import { freeData, freeMeta } from './space.js';
import { SrchBuilder } from './srch.js';
import { TreeBuilder } from './tree.js';
import type { Item } from './tree.js';

const CACHED_NAMES = 10_000;
const NO_LIST = { ref: { blkno: 0, seq: 0n }, totalNr: 0, firstNr: 0, flags: 0 };

/** A filter that transforms items. Its output must be in key order. */
export interface Stage {
  put(item: Item): void;
  /** Emits any items that it still holds. */
  end(): void;
}
export type MakeStage = (next: (item: Item) => void) => Stage;

export interface RebuildOptions {
  totalMetaBlocks: number;
  totalDataBlocks: number;
  /** Applied to the items in this order. */
  stages?: readonly MakeStage[];
  /** The identity and quorum of the new volume; defaults to the source's. */
  identity?: Partial<Pick<SuperBlock, 'uuid' | 'qconf'>> & { fsid?: bigint };
  random: Random;
  /** Keep invalid extents, for later analysis. */
  keepFaults?: boolean;
  /** Default: all blocks from the start of the device. */
  placement?: Placement;
}

export interface Rebuilt {
  /** For the metadata device. */
  sb: SuperBlock;
  /** The minimum size of the metadata device in blocks. */
  leastBlocks: number;
}

/** The final consumers of the items: the new fs tree, srch entries and the data block map. */
class Sinks {
  readonly srch: SrchBuilder;
  readonly data: DataMap;
  private readonly fs: TreeBuilder;

  private readonly totalDataBlocks: number;
  private readonly keepFaults: boolean;
  private readonly key = newKey();
  private readonly keyBytes = new Uint8Array(this.key.buffer);
  /** By the hash in their keys. */
  private readonly names =
    new BoundedCache<number, { name: Buffer; hash: bigint | null }>(CACHED_NAMES);

  constructor(out: BlockOut, opts: RebuildOptions) {
    this.totalDataBlocks = opts.totalDataBlocks;
    this.keepFaults = opts.keepFaults === true;
    this.fs = new TreeBuilder(out);
    this.srch = new SrchBuilder(out);
    this.data = new DataMap(opts.totalDataBlocks, new MemoryBudget());
  }

  readonly put = (item: Item): void => {
    this.fs.add(item);
    const { key } = item;
    if (key[KEY_ZONE] !== FS_ZONE) return;
    const type = key[KEY_TYPE];
    if (type === DATA_EXTENT_TYPE) this.extent(this.viewOfKey(key), viewOf(item.value));
    if (type === XATTR_TYPE && key[KEY_FOURTH] === 0) this.xattr(this.viewOfKey(key), item.value);
  };

  finish(): SuperBlock['fsRoot'] {
    return this.fs.finish();
  }

  /** Copying is cheaper than a new view. */
  private viewOfKey(key: Uint8Array): DataView {
    this.keyBytes.set(key);
    return this.key;
  }

  private extent(key: DataView, value: DataView): void {
    const { blkno } = DataExtentVal.read(value, 0);
    const len = num(key, 16);
    if (blkno === 0) return;
    const isGood = blkno + len <= this.totalDataBlocks && this.data.mark(blkno, len) === -1;
    if (!isGood && !this.keepFaults) {
      throw new ScoutfsError('BAD_EXTENT', 'EIO', {
        message: `inode ${num(key, 0)} has data blocks ${blkno} to ${blkno + len - 1}, which are ` +
          'already in use or not on the device',
      });
    }
  }

  private xattr(key: DataView, value: Uint8Array): void {
    const name = value.subarray(Xattr.size, Xattr.size + (value[2] ?? 0));
    const hash = this.srchHashOf(key.getUint32(8, true), name);
    if (hash === null) return;
    this.srch.add({ hash, ino: key.getBigUint64(0, true), id: key.getBigUint64(16, true) });
  }

  /** Archived files share few names. @returns null if the name has no `srch` tag */
  private srchHashOf(crc: number, name: Uint8Array): bigint | null {
    const known = this.names.get(crc);
    if (known?.name.equals(name) === true) return known.hash;

    const copy = Buffer.from(name);
    const hash = parseTags(copy.toString('latin1'))?.srch === true ? fnv1a64(name) : null;
    this.names.set(crc, { name: copy, hash });
    return hash;
  }
}

/** The zones of the data device, if they suit its size. */
function voloptFor(sb: SuperBlock, totalDataBlocks: number): SuperBlock['volopt'] {
  const zone = sb.volopt.dataAllocZoneBlocks;
  const least = Math.floor(totalDataBlocks / DATA_ALLOC_MAX_ZONES);
  const fits = zone <= totalDataBlocks && zone >= least;
  return fits ? sb.volopt : { setBits: 0n, dataAllocZoneBlocks: 0, futureExpansion: [] };
}

/** Encodes a super block that `rebuild` returned. */
export function superBlockOf(sb: SuperBlock): Uint8Array {
  const block = newBlock('small');
  SuperBlock.write(viewOf(block), 0, sb);
  sealBlock(block, { ...sb.hdr, magic: BLOCK_MAGIC_SUPER, blkno: SUPER_BLKNO });
  return block;
}

/** Empty quorum blocks, as mkfs writes them. */
export function quorumBlocks(fsid: bigint): Map<number, Uint8Array> {
  return new Map(Array.from({ length: QUORUM_BLOCKS }, (_, i) => {
    const block = newBlock('small');
    const blkno = QUORUM_BLKNO + i;
    sealBlock(block, { magic: BLOCK_MAGIC_QUORUM, fsid, seq: OFFLINE_SEQ, blkno });
    return [blkno, block];
  }));
}

/**
 * Writes the large blocks of the new volume. The metadata device must be large enough.
 * @throws BAD_EXTENT (EIO), the sink's errors
 */
export function rebuild(meta: Device, sb: SuperBlock, sink: BlockSink, opts: RebuildOptions):
    Promise<Rebuilt> {
  return writeVolume(openSource(meta, sb), sb, sink, opts);
}

/** As `rebuild`, for any source of items. `sb` supplies the identity and the options. */
export async function writeVolume(source: Source, sb: SuperBlock, sink: BlockSink,
  opts: RebuildOptions): Promise<Rebuilt> {
  const { totalMetaBlocks, totalDataBlocks } = opts;
  const { fsid = sb.hdr.fsid, ...identity } = opts.identity ?? {};
  const out = new BlockOut(fsid, opts.random, sink, opts.placement);
  const sinks = new Sinks(out, opts);
  const stages: Stage[] = [];
  let first = sinks.put;
  for (const make of [...opts.stages ?? []].reverse()) {
    const stage = make(first);
    stages.unshift(stage);
    first = (item) => { stage.put(item); };
  }
  for (const item of source.items) {
    first(item);
    if (out.hasReady) await out.drain();
  }
  for (const stage of stages) stage.end();
  const fsRoot = sinks.finish();
  const srchRoot = sinks.srch.finish();
  const dataAlloc = await freeData(out, sinks.data);
  const { leastBlocks, ...free } = await freeMeta(out, totalMetaBlocks);
  await out.drain();
  const rebuilt = {
    ...sb, ...identity, ...free, dataAlloc, fsRoot, srchRoot, totalMetaBlocks, totalDataBlocks,
    hdr: { ...sb.hdr, fsid, seq: OFFLINE_SEQ }, flags: FLAG_IS_META_BDEV,
    seq: source.maxSeq, inodeCount: source.inodeCount,
    logsRoot: NO_ROOT, logMerge: NO_ROOT, mountedClients: NO_ROOT,
    serverMetaFreed: [NO_LIST, NO_LIST], volopt: voloptFor(sb, totalDataBlocks),
  };
  return { sb: rebuilt, leastBlocks };
}
