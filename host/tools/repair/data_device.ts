/**
 * Judges the data device: is it this volume's, and does it still have the files' data?
 *
 * The evidence is indirect (data_samples.ts), and a file may really consist of zeros. So samples
 * only stop a repair; the administrator then states what is lost. They stop it if all file data
 * after some offset is zeros, if over a tenth of the sampled files end in a block of zeros, or if
 * over half have data past EOF.
 *
 * Invariants
 *   - a device without the volume's super block is accepted only if the ends of files match it, or
 *     on the administrator's word
 *   - blocks count as lost only on that word, or if they continue the zeros that have replaced the
 *     super block
 *   - stating one loss does not excuse the evidence of another
 */
import { BLOCK_SM_SIZE, DATA_DEV_START_BLKNO, DATA_EXTENT_TYPE, FS_ZONE, SEF_UNWRITTEN,
  SUPER_BLKNO } from '../../core/format.js';
import { shortDeviceAdvice } from '../../disk/short_device.js';
import type { Device } from '../../env/device.js';
import { decodePath, escapePath } from '../../env/os/path_bytes.js';
import { deviceBlocks, newBlock } from '../../disk/block.js';
import { bytesText } from '../../util/text.js';
import type { DataMap } from '../check/data_map.js';
import type { Parents } from '../check/dir.js';
import { Forest } from '../check/forest.js';
import { num, typeOf, zoneOf } from '../check/keys.js';
import type { Finding } from '../check/report.js';
import { Samples, runsOf } from './data_samples.js';
import type { Tail, TailVerdict } from './data_samples.js';
import { Edits } from './edits.js';
import { rangesOf } from './gaps.js';
import { pathsOf } from './names.js';
import { Plan } from './plan.js';
import type { NextData } from './scan.js';
import type { BlockRange } from './survey.js';
import type { Trees } from './trees.js';
import type { WrongDeviceId } from './wrong_device.js';

/** A crash or a write through mmap can leave bytes past EOF, and some files are zeros. */
const ODD_SHARE_MAX = 0.1;
/** Fewer odd files do not stop the repair of a device that has its super block. */
const ODD_FILES_LEAST = 3;
const HOLE_SAMPLES = 256;
/** On an erased device, every file of the volume is in doubt. */
const NAMED_FILES_MAX = 100_000;
const STATE_START = 'if it is the right device, state how much of its start was overwritten, for '
  + 'example --data-overwritten 1M (0 if no file data was)';

export interface DataOptions {
  /** The data device is this volume's, and so many bytes at its start were overwritten. */
  dataOverwrittenBytes?: number | undefined;
  /** The data device is this volume's, and everything after so many bytes is lost. */
  dataTruncatedBytes?: number | undefined;
  /** Samples that look erased or foreign are what the files contain. */
  acceptsData?: boolean;
  /** Finds the holes of the data device, if it is an image file. */
  nextFileData?: NextData | undefined;
}

export interface DataVerdict {
  /** Written blocks whose data is gone. */
  lost: BlockRange[];
  /** Blocks that may not hold their data. */
  doubtful: BlockRange[];
  /** What is wrong with a file that has one of them. */
  doubt: string;
  /** Why the repair must not continue, and the way out. */
  refusal?: { id: WrongDeviceId; text: string };
  notes: string[];
}

const NO_DOUBT: DataVerdict =
  { lost: [], doubtful: [], doubt: 'has zeros or unexpected data on the data device', notes: [] };

/** What is known about the device. */
export interface DataDevice {
  dev: Device;
  /** It has the volume's super block, or recognisable remains of it. */
  isIdentified: boolean;
  /** The blocks that hold file data. */
  written: DataMap;
  /** Blocks that files from bad leaves and older copies may have. They are not sampled. */
  claimed: readonly BlockRange[];
  tails: readonly Tail[];
}

/** Whether a corrupt super block still has the volume's uuid. */
export function hasUuid(dev: Device, uuid: Uint8Array): boolean {
  const block = newBlock('small');
  try {
    dev.readSync(SUPER_BLKNO * BLOCK_SM_SIZE, block);
  } catch {
    return false;
  }
  return Buffer.from(block.buffer, block.byteOffset, block.length).includes(Buffer.from(uuid));
}

const clipped = (ranges: readonly BlockRange[], [from, to]: BlockRange): BlockRange[] => ranges
  .map(([first, last]): BlockRange => [Math.max(first, from), Math.min(last, to)])
  .filter(([first, last]) => first <= last);

export function judgeDataDevice(d: DataDevice, opts: DataOptions): DataVerdict {
  const { dev, written } = d;
  const { dataOverwrittenBytes: overwritten, dataTruncatedBytes: truncated } = opts;
  const [has, total] = [deviceBlocks(dev, 'small'), written.totalBlocks];
  if (has < total && truncated === undefined) {
    const doubtful = runsOf(written, [has, total]);
    const wayOut = doubtful.length > 0 ? 'copy it again; to give up the files past its end, use'
      : 'enlarge the device; no file has data past its end, so the volume can also shrink, with';
    const text = `has ${has} blocks, but the volume has ${total}; ${shortDeviceAdvice(dev)}; `
      + `otherwise check the device name, or ${wayOut} --data-truncated ${has * BLOCK_SM_SIZE}`;
    return {
      ...NO_DOUBT, doubtful, doubt: 'has data past the end of the data device',
      refusal: { id: 'too_small', text },
    };
  }
  const first = Math.ceil((overwritten ?? 0) / BLOCK_SM_SIZE);
  const end = Math.max(first, Math.min(has, Math.floor((truncated ?? Infinity) / BLOCK_SM_SIZE)));
  // Stating the end says nothing about a start that has lost its super block.
  const isIdentified = d.isIdentified || overwritten !== undefined;
  const verdict = new Examination({ ...d, isIdentified }, [first, end - 1], opts).run();
  const stated = [[0, first - 1] as const, [end, total] as const].flatMap((range) =>
    [...runsOf(written, range), ...clipped(d.claimed, range)]);
  return { ...verdict, lost: [...verdict.lost, ...stated] };
}

class Examination {
  private readonly samples: Samples;
  private readonly verdicts: readonly (Tail & { verdict: TailVerdict })[];

  constructor(private readonly d: DataDevice, range: BlockRange,
    private readonly opts: DataOptions) {
    const samples = new Samples(d.dev, d.written, range, opts.nextFileData);
    this.samples = samples;
    this.verdicts = d.tails.filter(({ blkno }) => blkno >= range[0] && blkno <= range[1])
      .sort((a, b) => a.blkno - b.blkno).map((t) => ({ ...t, verdict: samples.judge(t) }));
  }

  run(): DataVerdict {
    return this.d.isIdentified ? this.contents(0) : this.withoutSuper();
  }

  private tails(from: number, ...verdicts: TailVerdict[]): Tail[] {
    return this.verdicts.filter((t) => t.blkno >= from
      && (verdicts.length === 0 || verdicts.includes(t.verdict)));
  }

  private withoutSuper(): DataVerdict {
    const { samples, d: { written, claimed } } = this;
    const refuse = (problem: string, id: WrongDeviceId = 'doubtful_data'): DataVerdict => {
      const text = `has no super block of this volume and ${problem}; check the device name; `
        + STATE_START;
      return { ...NO_DOUBT, refusal: { id, text } };
    };
    const zeros = samples.zerosAt('start');
    if (samples.blocks === 0 || zeros?.[1] === samples.blockAt(samples.blocks - 1)) {
      return refuse('appears to be blank', 'blank');
    }
    const from = (zeros?.[1] ?? 0) + 1;
    const count = (...verdicts: TailVerdict[]): number => this.tails(from, ...verdicts).length;
    if (count('foreign') > count() * ODD_SHARE_MAX || count('match') < count() / 4) {
      return refuse('does not hold the data of this volume\'s files');
    }
    const start = Array.from({ length: DATA_DEV_START_BLKNO - SUPER_BLKNO }, (_, i) =>
      samples.usedBytes(SUPER_BLKNO + i));
    // Zeros after other data may be a file's own, and more of that data may follow.
    if (start.at(-1) !== 0 || (zeros !== null && start.some((bytes) => bytes !== 0))) {
      return refuse('its start was overwritten with other data');
    }
    if (count('match') === 0) return refuse('no file shows whose data it holds');
    const [[firstData] = [Infinity]] = written.marked(from, Infinity);
    const erased = claimed.filter(([blkno]) => blkno < firstData && samples.usedBytes(blkno) === 0)
      .map(([blkno]): BlockRange => [blkno, blkno]);
    if (zeros === null) return { ...this.contents(from), lost: erased };
    const notes = [`The first ${bytesText(from * BLOCK_SM_SIZE)} of the data device are zeros and `
      + 'count as overwritten. Use --data-overwritten to state another size.'];
    return { ...this.contents(from), lost: [...runsOf(written, zeros), ...erased], notes };
  }

  /** Looks for missing data from a block on, on a device that is the volume's. */
  private contents(from: number): DataVerdict {
    const { samples, d: { isIdentified } } = this;
    const zeros = samples.zerosAt('end');
    // Files that write zeros allocate their own blocks in an image; erasing it allocates more.
    const isSparse = samples.isSparse && (zeros === null || samples.isHole(zeros[1] + 1));
    const blank = this.tails(from, 'blank').filter((t) => !isSparse || samples.isHole(t.blkno));
    const foreign = this.tails(from, 'foreign');
    const sampled = this.tails(from).length;
    const isMany = (some: readonly Tail[], share: number): boolean =>
      some.length > sampled * share && (some.length >= ODD_FILES_LEAST || !isIdentified);
    const verdict: DataVerdict = {
      ...NO_DOUBT, doubtful: [
        ...zeros === null ? [] : [zeros], ...this.spans(from, 'blank'), ...this.holes(from),
        ...foreign.length > sampled * ODD_SHARE_MAX ? this.spans(from, 'foreign') : [],
      ],
    };
    if (this.opts.acceptsData === true) return verdict;
    if (zeros !== null && this.isErased(zeros, blank, isSparse)) {
      const offset = zeros[0] * BLOCK_SM_SIZE;
      const text = `has only zeros where files have data from byte ${offset} on, so it was `
        + 'erased or copied in part; check the device name, or copy it again; to give up those '
        + `files, use --data-truncated ${offset}; if they do contain zeros, --accept-data`;
      verdict.refusal = { id: 'doubtful_data', text };
    } else if (isMany(blank, ODD_SHARE_MAX) || isMany(foreign, 1 / 2)) {
      const end = (Math.max(...[...blank, ...foreign].map((t) => t.blkno)) + 1) * BLOCK_SM_SIZE;
      const text = `has zeros or other data in ${blank.length + foreign.length} of ${sampled} `
        + `sampled files, up to byte ${end}; check the device name, or copy it again; to give up `
        + `all files before it, use --data-overwritten ${end}; if they are intact, --accept-data`;
      verdict.refusal = { id: 'doubtful_data', text };
    }
    return verdict;
  }

  /** Whether files of zeros are an unlikely cause of the zeros at the end of the file data. */
  private isErased(zeros: BlockRange, blank: readonly Tail[], isSparse: boolean): boolean {
    const { samples, d: { isIdentified } } = this;
    const ends = blank.filter((t) => t.blkno >= zeros[0]);
    return zeros.some((blkno) => samples.isHole(blkno))
      || (!isSparse && zeros[0] === samples.blockAt(0))
      || ends.length >= (isIdentified ? ODD_FILES_LEAST : 1)
      || ends.some((t) => samples.usedBytes(t.headBlkno) > 0);
  }

  /** The tails with a verdict, and the blocks between neighbouring ones. */
  private spans(from: number, verdict: TailVerdict): BlockRange[] {
    return this.verdicts.flatMap((t, i, all): BlockRange[] => {
      if (t.verdict !== verdict || t.blkno < from) return [];
      const next = all[i + 1];
      return [[t.blkno, next?.verdict === verdict ? next.blkno : t.blkno]];
    });
  }

  /** Samples that were never written to an image file, or that a sparse copy has left out. */
  private holes(from: number): BlockRange[] {
    const { samples, samples: { blocks } } = this;
    const n = Math.min(blocks, HOLE_SAMPLES);
    return Array.from({ length: n }, (_, i) => samples.blockAt(Math.floor(i * blocks / n)))
      .filter((blkno) => blkno >= from && samples.isHole(blkno)).map((blkno) => [blkno, blkno]);
  }
}

/** Counts the files with written data in some blocks, and names the first. Paths are escaped. */
export function filesIn(trees: Trees, blocks: readonly BlockRange[], message: string,
  parents: Parents): { files: Finding[]; count: number } {
  if (blocks.length === 0) return { files: [], count: 0 };
  const ranges = rangesOf(blocks);
  const inos: number[] = [];
  let [count, lastIno] = [0, 0];
  for (const forest = new Forest(trees.context(), trees.logs, Infinity); forest.next();) {
    const { view: v, keyOff: k, valOff: o } = forest.current;
    if (zoneOf(v, k) !== FS_ZONE || typeOf(v, k) !== DATA_EXTENT_TYPE
        || (v.getUint8(o + 8) & SEF_UNWRITTEN) !== 0 || num(v, o) === 0) continue;
    if (num(v, k) === lastIno
        || !ranges.overlaps(num(v, o), num(v, o) + num(v, k + 16) - 1)) continue;
    lastIno = num(v, k);
    if (count++ < NAMED_FILES_MAX) inos.push(lastIno);
  }
  const paths = pathsOf(new Plan(trees, new Edits(trees)), inos, parents);
  const files = [...paths].map(([ino, [path]]): Finding => ({
    id: 'CHK_DATA_MISSING', message: `inode ${ino} ${message}`, ino,
    ...path === undefined ? {} : { path: escapePath(decodePath(path)) },
  }));
  return { files, count };
}
