/**
 * Verifies the checksums and headers of a volume's metadata blocks, while it may be mounted.
 *
 * The scrub reads the device directly and takes no locks, so a block may be freed and reused before
 * it is read. A block that fails is therefore only a suspect. The scrub reads the super block again
 * and resumes at the same position. Block seqs are random, so if the newer commit leads to the same
 * reference, the block was in use when it failed. If it then fails again, it is corrupt.
 *
 * Invariants
 *   - nothing is written
 *   - a block is reported only after it failed under two successive reads of the super block
 *   - the position in a structure only advances, so a busy volume cannot prevent completion
 *   - a block that stays in one structure for the whole scrub is verified
 */
import * as F from '../core/format.js';
import type { Device } from '../env/device.js';
import { ScoutfsError, asScoutfsError } from '../observe/errors.js';
import { viewOf } from '../util/bytes.js';
import { checkBlock, deviceBlocks, newBlock, readBlock } from './block.js';
import type { Fault, Node } from './scrub/nodes.js';
import { childrenOf, faultOf, rootOf } from './scrub/nodes.js';
import type { Structure } from './scrub/structures.js';
import { FS_TREE, indexesOf, structuresOf } from './scrub/structures.js';
import { checkIsMeta, readOfflineSuper } from './super.js';
import type { TreeItem } from './tree.js';
import { itemsInOrder } from './tree.js';

/** Small blocks are overwritten in place, so a read can be torn. */
const SMALL_READS_MAX = 3;
/** Restarts without progress, after which the device is assumed to return random data. */
const RESTARTS_MAX = 1000;

export interface BadBlock extends Fault {
  blkno: number;
  /** Super blocks and quorum blocks have 4 KiB, all others 64 KiB. */
  unit: 'small' | 'large';
  structure: string;
  /** It prevents mounting read-write. */
  isVital: boolean;
}

export interface ScrubOptions {
  /** The volume that the device is known to hold. Its super block is then a block like others. */
  fsid?: bigint;
  /** The data device, for its copy of the super block. */
  data?: Device;
  /** Verify only the large blocks that a mount needs, and at most this many of each structure. */
  vitalBlocksMax?: number;
  /** Leave out the quorum blocks, which no mount depends on. */
  skipsQuorum?: boolean;
  /** With `vitalBlocksMax`: these blocks too. Finding them takes reading all parent blocks. */
  blknos?: ReadonlySet<number>;
  /** Called between leaves with the blocks read so far. It may delay the scrub. */
  pace?: (doneBlocks: number, totalBlocks: number) => Promise<void>;
}

export interface ScrubReport {
  /** The last super block that was read; null if it is corrupt. */
  sb: F.SuperBlock | null;
  /** Blocks of 64 KiB that were read. */
  blocks: number;
  /** How often the scrub resumed in a newer commit. */
  restarts: number;
  bad: BadBlock[];
  /** Those of `blknos` that no readable block refers to. */
  unreached: number[];
}

export function badBlockText({ id, blkno, unit, structure, text }: BadBlock): string {
  return `${id}: ${unit === 'large' ? 'metadata' : '4 KiB'} block ${blkno} (${structure}): ${text}`;
}

/** @throws BAD_SUPER for a device without a volume; DEVICE_IO if the super block is unreadable */
export function scrubVolume(meta: Device, opts: ScrubOptions = {}): Promise<ScrubReport> {
  return new Scrub(meta, opts).run();
}

/** The progress in one structure. */
interface Cursor {
  /** Everything below it is done. */
  position: bigint;
  blocks: number;
  onItem?: (item: TreeItem) => void;
}

class Scrub {
  private sb!: F.SuperBlock;
  private structures = new Map<string, Structure>();
  private readonly suspects = new Set<string>();
  private readonly bad = new Map<string, BadBlock>();
  /** A block is decoded before the next one is read. */
  private readonly block = newBlock('large');
  private readonly reached = new Set<number>();
  private totalBlocks = 0;
  private blocks = 0;
  private restarts = 0;
  private restartsInARow = 0;

  constructor(private readonly meta: Device, private readonly opts: ScrubOptions) {}

  async run(): Promise<ScrubReport> {
    let sb: F.SuperBlock | null = null;
    try {
      await this.refresh();
      await this.smallBlocks();
      // The fs tree takes longest, and the other structures are short-lived.
      const names = [...this.structures.keys()].filter((name) => name !== FS_TREE);
      for (const name of [...names, FS_TREE]) await this.verify(name);
      sb = this.sb;
    } catch (e) {
      const { code, message } = asScoutfsError(e);
      if (code !== 'BAD_SUPER' || this.opts.fsid === undefined) throw e;
      this.small('SUPER_BLOCK', F.SUPER_BLKNO, 'the super block', message, true);
    }
    return { sb, blocks: this.blocks, restarts: this.restarts, bad: [...this.bad.values()],
      unreached: [...this.opts.blknos ?? []].filter((blkno) => !this.reached.has(blkno)) };
  }

  private async readSuper(): Promise<void> {
    const known = (this.sb as F.SuperBlock | undefined)?.hdr.fsid ?? this.opts.fsid;
    this.sb = (await retried(() => readOfflineSuper(this.meta, known))).sb;
    checkIsMeta(this.meta, this.sb);
    this.meta.refreshSize?.();
  }

  /** Lists the structures of the latest commit, which verifies its indexes. */
  private async refresh(): Promise<void> {
    for (;;) {
      await this.readSuper();
      const found = structuresOf(this.sb);
      let isComplete = true;
      for (const index of indexesOf(this.sb)) {
        isComplete &&= await this.visit(index, rootOf(index), {
          position: 0n, blocks: 0, onItem: (item) => found.push(...index.referenced(item)),
        });
      }
      if (!isComplete) continue;
      this.structures = new Map(found.map((s) => [s.name, s]));
      this.totalBlocks = found.reduce((n, s) => n - s.freeBlocks, this.sb.totalMetaBlocks);
      return;
    }
  }

  private async verify(name: string): Promise<void> {
    const cursor: Cursor = { position: 0n, blocks: 0 };
    for (;;) {
      const s = this.structures.get(name);
      if (s === undefined || await this.visit(s, rootOf(s), cursor)) return;
      await this.refresh();
    }
  }

  private isWanted(s: Structure, node: Node, cursor: Cursor): boolean {
    const { vitalBlocksMax, blknos } = this.opts;
    if (vitalBlocksMax === undefined || cursor.onItem !== undefined) return true;
    if (isVital(s, node) && cursor.blocks < vitalBlocksMax) return true;
    return blknos !== undefined && (node.level > 0 || blknos.has(node.ref.blkno));
  }

  /** Verifies what a node covers from the cursor on. @returns false at a new suspect */
  private async visit(s: Structure, node: Node, cursor: Cursor): Promise<boolean> {
    const { ref } = node;
    const key = `${ref.blkno}/${ref.seq}`;
    if (ref.blkno === 0 || node.last < cursor.position || this.bad.has(key) ||
      !this.isWanted(s, node, cursor)) return true;
    cursor.blocks += 1;
    const fault = await this.read(s, node);
    if (fault !== null) {
      if (!this.suspects.has(key)) return this.suspect(key);
      this.bad.set(key, {
        ...fault, blkno: ref.blkno, unit: 'large', structure: s.name, isVital: isVital(s, node),
      });
      this.restartsInARow = 0;
      return true;
    }
    if (node.level === 0 && cursor.onItem !== undefined) {
      itemsInOrder(viewOf(this.block)).forEach(cursor.onItem);
      return true;
    }
    // Only a cyclic list has more blocks than entries; `check` reports that.
    if (s.kind === 'list' && node.first > s.freeBlocks + 1) return true;
    for (const child of childrenOf(s, node, this.block)) {
      if (!await this.visit(s, child, cursor)) return false;
    }
    if (cursor.onItem !== undefined || node.last < cursor.position) return true;
    cursor.position = node.last + 1n;
    this.restartsInARow = 0;
    // A delay on the way down to a leaf would let its references go stale.
    await this.opts.pace?.(this.blocks, Math.max(this.blocks, this.totalBlocks));
    return true;
  }

  private suspect(key: string): false {
    this.suspects.add(key);
    this.restarts += 1;
    if (++this.restartsInARow < RESTARTS_MAX) return false;
    throw new ScoutfsError('SCRUB_UNSTABLE', 'EIO', {
      message: `${this.meta.path}: blocks change faster than they can be read; try again later`,
    });
  }

  private async read(s: Structure, node: Node): Promise<Fault | null> {
    if (this.opts.blknos?.has(node.ref.blkno) === true) this.reached.add(node.ref.blkno);
    const { meta, block, sb } = this;
    const { blkno } = node.ref;
    const end = Math.min(sb.totalMetaBlocks, deviceBlocks(meta, 'large'));
    if (blkno < F.META_DEV_START_BLKNO || blkno >= end) {
      return { id: 'BLOCK_REF', text: `outside the ${end} blocks of the metadata device` };
    }
    this.blocks += 1;
    try {
      await meta.read(blkno * F.BLOCK_LG_SIZE, block);
    } catch (e) {
      return { id: 'BLOCK_READ', text: asScoutfsError(e).message };
    }
    return faultOf(s, node, block, sb.hdr.fsid);
  }

  /** The quorum blocks, and the data device's super block. */
  private async smallBlocks(): Promise<void> {
    const { meta, opts: { data, skipsQuorum }, sb: { hdr: { fsid } } } = this;
    const faultText = (read: () => Promise<unknown>): Promise<string | null> =>
      retried(read).then(() => null, (e: unknown) => asScoutfsError(e).message);
    const text = data === undefined ? null : await faultText(() => readOfflineSuper(data, fsid));
    if (text !== null) {
      this.small('DATA_SUPER_BLOCK', F.SUPER_BLKNO, 'the super block of the data device', text,
        true);
    }
    if (skipsQuorum === true) return;
    for (let slot = 0; slot < F.QUORUM_BLOCKS; slot++) {
      const blkno = F.QUORUM_BLKNO + slot;
      const why = await faultText(async () => {
        const problem = checkBlock(await readBlock(meta, 'small', blkno),
          { magic: F.BLOCK_MAGIC_QUORUM, fsid, blkno });
        if (problem !== null) throw new Error(problem);
      });
      if (why === null) continue;
      // A device that has failed as a whole must not be reported as corrupt.
      await this.readSuper();
      this.small('QUORUM_BLOCK', blkno, `the quorum block of slot ${slot}`, why, false);
    }
  }

  private small(id: string, blkno: number, structure: string, text: string, vital: boolean): void {
    this.bad.set(structure, { id, text, blkno, unit: 'small', structure, isVital: vital });
  }
}

function isVital(s: Structure, node: Node): boolean {
  return s.isVital || (s.name === FS_TREE && node.isRoot);
}

async function retried<T>(read: () => Promise<T>): Promise<T> {
  for (let reads = 1; ; reads++) {
    try {
      return await read();
    } catch (e) {
      if (reads === SMALL_READS_MAX) throw e;
    }
  }
}
