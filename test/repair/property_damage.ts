/**
 * The corruption that the property test of repair inflicts. Each kind is an entry in `KINDS`.
 */
import { BLOCK_LG_SIZE, BLOCK_SM_SIZE, BlockHeader, QUORUM_BLKNO, QUORUM_BLOCKS, SUPER_BLKNO }
  from '../../host/core/format.js';
import { sealBlock } from '../../host/disk/block.js';
import { walkContext, walkVolume } from '../../host/tools/check/walk.js';
import { readOnlyDevice } from '../../host/disk/read_only.js';
import type { RepairOptions } from '../../host/tools/repair.js';
import { readOfflineSuper } from '../../host/disk/super.js';
import { viewOf } from '../../host/util/bytes.js';
import { pick } from '../fuzz/values.js';
import type { Below } from '../fuzz/values.js';
import { seededRandom } from '../lib/treespace.js';
import { Disk } from './disk.js';
import type { Pair } from './disk.js';
import { contentsOf } from './oracle.js';
import type { Contents, Damage } from './oracle.js';
import { olderSupers } from './volumes.js';

const SECTORS = BLOCK_LG_SIZE / BLOCK_SM_SIZE;
const DATA_OVERWRITTEN_BYTES = 1 << 19;
/** The manual promises a refusal only from three affected files on. */
const ERASED_EXTENTS_LEAST = 20;

/** What is computed once for a volume. */
export interface Known {
  contents: Contents;
  /** The blocks in use, by their kind. */
  places: Map<string, number[]>;
  free: number[];
  olderSupers: Uint8Array[];
  /** Some files, above all the fuzzer's, contain zeros; their owner adds --accept-data. */
  hasZeroFiles: boolean;
}

export async function knownOf(base: Pair): Promise<Known> {
  const { sb } = await readOfflineSuper(base.meta);
  const ctx = walkContext(base.meta, sb, { items: { wanted: ({ level }) => level > 0 } });
  walkVolume(ctx);
  const contents = await contentsOf(base.meta, base.data);
  const k: Known = {
    contents, places: new Map(), free: [], olderSupers: olderSupers.get(base) ?? [],
    hasZeroFiles: [...contents.files.values()].flatMap((f) => f.blocks).some(([blkno]) =>
      base.data.peek(blkno * BLOCK_SM_SIZE, BLOCK_SM_SIZE).every((byte) => byte === 0)),
  };
  for (const blkno of base.meta.written) {
    if (ctx.meta.isFree(blkno)) k.free.push(blkno);
    if (ctx.meta.isFree(blkno) || ctx.meta.isNowhere(blkno)) continue;
    const isParent = /fs tree|a log tree/.test(ctx.meta.place(blkno))
      && base.meta.peek(blkno * BLOCK_LG_SIZE, BLOCK_SM_SIZE)[40] !== 0;
    const place = `${isParent ? 'a parent in ' : ''}${ctx.meta.place(blkno)}`;
    k.places.set(place, [...k.places.get(place) ?? [], blkno]);
  }
  return k;
}

/** Corrupts the 4 KiB at an offset. */
function damageSector(disk: Disk, offset: number, below: Below): string {
  const bytes = disk.peek(offset, BLOCK_SM_SIZE);
  const how = pick(below,
    ['zeros', 'zeros', 'unreadable', 'garbage', 'a flipped bit', '512 zeros']);
  const at = below(BLOCK_SM_SIZE);
  if (how === 'zeros') bytes.fill(0);
  if (how === 'garbage') bytes.set(seededRandom(at).bytes(BLOCK_SM_SIZE));
  if (how === 'a flipped bit') bytes[at] = (bytes[at] ?? 0) ^ (1 << below(8));
  if (how === '512 zeros') bytes.fill(0, at & ~511, (at & ~511) + 512);
  disk.poke(offset, how === 'unreadable' ? bytes.fill(0) : bytes);
  if (how === 'unreadable') disk.unreadable.add(offset / BLOCK_SM_SIZE);
  return how;
}

/** One corruption. `leaves` are its blocks that hold items. */
interface Hit {
  what: string;
  leaves: number[];
  /** What the manual tells the user to add. */
  options?: Partial<RepairOptions>;
  /** Without those options, the repair must refuse. */
  isRefused?: boolean;
}

/** Two thirds of the corruption hits leaves with items. */
function someBlock(k: Known, below: Below): { place: string; blkno: number; leaves: number[] } {
  const ofItems = ['the fs tree', 'a log tree'].filter((place) => k.places.has(place));
  const place = pick(below, below(3) > 0 ? ofItems : [...k.places.keys()]);
  const blkno = pick(below, k.places.get(place) ?? []);
  return { place, blkno, leaves: ofItems.includes(place) ? [blkno] : [] };
}

type Inflict = (pair: Pair, k: Known, below: Below) => Hit;

const superBlock: Inflict = ({ meta }, _, below) =>
  ({ what: `super: ${damageSector(meta, SUPER_BLKNO * BLOCK_SM_SIZE, below)}`, leaves: [] });

const quorumBlock: Inflict = ({ meta }, _, below) => {
  const offset = (QUORUM_BLKNO + below(QUORUM_BLOCKS)) * BLOCK_SM_SIZE;
  return { what: `quorum: ${damageSector(meta, offset, below)}`, leaves: [] };
};

const badSector: Inflict = ({ meta }, k, below) => {
  const { place, blkno, leaves } = someBlock(k, below);
  const sector = pick(below, [0, SECTORS - 1, below(SECTORS), below(SECTORS)]);
  const how = damageSector(meta, blkno * BLOCK_LG_SIZE + sector * BLOCK_SM_SIZE, below);
  return { leaves, what: `${place} ${blkno}.${sector}: ${how}` };
};

/** Leaves what the block had before: nothing, or some older block. */
const lostWrite: Inflict = ({ meta }, k, below) => {
  const { place, blkno, leaves } = someBlock(k, below);
  const old = k.free.length === 0 || below(3) === 0 ? null : pick(below, k.free);
  const lenBytes = below(4) === 0 ? (1 + below(SECTORS - 1)) * BLOCK_SM_SIZE : BLOCK_LG_SIZE;
  const skip = below(2) * (BLOCK_LG_SIZE - lenBytes);
  const bytes = old === null ? new Uint8Array(BLOCK_LG_SIZE)
    : meta.peek(old * BLOCK_LG_SIZE, BLOCK_LG_SIZE);
  if (old !== null && below(2) === 0) {
    sealBlock(bytes, { ...BlockHeader.read(viewOf(bytes), 0), blkno });
  }
  meta.poke(blkno * BLOCK_LG_SIZE + skip, bytes.subarray(skip, skip + lenBytes));
  return {
    leaves, what: `${place} ${blkno}: ${lenBytes} bytes at ${skip} lost, now ${old ?? 'zeros'}`,
  };
};

/** As after the reuse of free space, only some of the older copies are left. */
const blockAndCopies: Inflict = ({ meta }, k, below) => {
  const { place, blkno } = someBlock(k, below);
  const lost = k.free.filter(() => below(2) === 0);
  for (const b of [blkno, ...lost]) meta.poke(b * BLOCK_LG_SIZE, new Uint8Array(BLOCK_LG_SIZE));
  return { leaves: [], what: `${place} ${blkno} and ${lost.length} free blocks: zeros` };
};

const dataDeviceStart: Inflict = ({ data }, _, below) => {
  const dataOverwrittenBytes = DATA_OVERWRITTEN_BYTES;
  const isZeros = below(2) === 0;
  data.poke(0, new Uint8Array(dataOverwrittenBytes).fill(isZeros ? 0 : 0xee));
  return {
    what: `data device start: ${isZeros ? 'zeros' : 'garbage'}`, leaves: [],
    options: { dataOverwrittenBytes },
  };
};

/** The super block is valid, but from before a later mount. */
const olderSuperBlock: Inflict = (pair, k, below) => {
  if (k.olderSupers.length === 0) return superBlock(pair, k, below);
  const nr = below(k.olderSupers.length);
  pair.meta.poke(SUPER_BLKNO * BLOCK_SM_SIZE, k.olderSupers[nr] ?? new Uint8Array(0));
  return { what: `super: as before mount ${nr + 2}`, leaves: [] };
};

/** An offset within the file data, or null if the volume has none. */
function withinData(k: Known, below: Below): number | null {
  const extents = [...k.contents.files.values()].flatMap((f) => (f.nlink > 0 ? f.blocks : []));
  if (extents.length === 0) return null;
  const [first, len] = pick(below, extents);
  return (first + below(len)) * BLOCK_SM_SIZE;
}

/** A copy of the data device stopped early. */
const shortDataDevice: Inflict = (pair, k, below) => {
  const endBytes = withinData(k, below);
  if (endBytes === null) return quorumBlock(pair, k, below);
  const dataTruncatedBytes = Math.min(endBytes, pair.data.sizeBytes);
  pair.data = pair.data.above(pair.power, dataTruncatedBytes);
  return {
    what: `data device: ends at ${dataTruncatedBytes}`, leaves: [], options: { dataTruncatedBytes },
    isRefused: true,
  };
};

/** All file data is erased or replaced, with or without the device's super block. */
const erasedDataDevice: Inflict = (pair, k, below) => {
  const blocks = [...k.contents.files.values()].flatMap((f) => f.blocks);
  if (blocks.length < ERASED_EXTENTS_LEAST || k.hasZeroFiles) return quorumBlock(pair, k, below);
  const [fill, hasSuper] = [pick(below, [0, 0, 0xee]), below(2) === 0];
  const { data: old } = pair;
  const blank = readOnlyDevice(old.path, old.sizeBytes, (_, buf) => { buf.fill(fill); });
  pair.data = new Disk(blank, new Set(), pair.power);
  const superOffset = SUPER_BLKNO * BLOCK_SM_SIZE;
  if (hasSuper) pair.data.poke(superOffset, old.peek(superOffset, BLOCK_SM_SIZE));
  return {
    what: `data device: all ${fill === 0 ? 'zeros' : 'garbage'}${hasSuper ? ' but the super' : ''}`,
    leaves: [], options: { dataOverwrittenBytes: old.sizeBytes }, isRefused: true,
  };
};

/** The kinds of corruption, and how often each is chosen. */
const KINDS: [weight: number, inflict: Inflict][] = [
  [2, superBlock],
  [1, quorumBlock],
  [4, olderSuperBlock],
  [2, dataDeviceStart],
  [2, shortDataDevice],
  [2, erasedDataDevice],
  [16, badSector],
  [8, lostWrite],
  [8, blockAndCopies],
];

export const damage: Inflict = (pair, k, below) =>
  pick(below, KINDS.flatMap(([weight, inflict]) => Array<Inflict>(weight).fill(inflict)))(
    pair, k, below);

/** The options for all of the corruption. */
export function optionsFor(k: Known, hits: readonly Hit[]): Partial<RepairOptions> {
  const stated = (key: 'dataOverwrittenBytes' | 'dataTruncatedBytes'): number[] =>
    hits.flatMap(({ options }) => options?.[key] ?? []);
  const [starts, ends] = [stated('dataOverwrittenBytes'), stated('dataTruncatedBytes')];
  return {
    acceptsData: k.hasZeroFiles,
    dataOverwrittenBytes: starts.length === 0 ? undefined : Math.max(...starts),
    dataTruncatedBytes: ends.length === 0 ? undefined : Math.min(...ends),
  };
}

export function damageOf({ meta }: Pair, hits: readonly Hit[]): Damage {
  // Without the super block and `logs_root`, a bad block cannot be recognised as a leaf.
  const isReachable = !hits.some((h) => /^(super|the tree of log trees|a parent)/.test(h.what));
  return {
    leaves: hits.flatMap(({ leaves }) => (isReachable ? leaves : []))
      .map((leaf) => Buffer.from(meta.peek(leaf * BLOCK_LG_SIZE, BLOCK_LG_SIZE))),
    hasHiddenFlip: hits.some((a) => a.what.endsWith('a flipped bit')
      && hits.some((b) => b !== a && b.leaves.some((leaf) => a.leaves.includes(leaf)))),
  };
}
