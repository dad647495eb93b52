/**
 * Creates the released files of a rebuild with batch calls. The single calls of `new_entry.ts`
 * need about 20 requests to the daemon for each file.
 *
 * Invariants
 *   - a file is the same as the single calls would make it, and appears complete or not at all
 *   - it changes no existing entry and reports nothing: every other case is left to those calls
 */
import { withDataSeq } from '../../api/batch.js';
import { Coalescer } from '../../util/coalescer.js';
import { DEFAULT_TUNING } from '../tuning.js';
import { typeOf } from '../volume/file_type.js';
import type { Created, InodeState, NewFile, Volume } from '../volume/volume.js';
import { BLOCK_BYTES, roundUpToBlock } from '../volume/volume.js';
import { restoredXattrs } from './attributes.js';
import { hasHoles, recordXattrs } from './contents.js';
import type { Leaf } from './versions.js';

const CALL_FILES = 256;
/** Stands for the `data_seq` of a new file, which only the daemon knows. */
const UNKNOWN_SEQ = -1n;
const UNKNOWN_SEQ_TEXT = Buffer.from(`"dataSeq":"${UNKNOWN_SEQ}"`);

function managerXattr(name: string, value: Buffer): NewFile['xattrs'][number] {
  const at = value.indexOf(UNKNOWN_SEQ_TEXT);
  if (at < 0) return { name: Buffer.from(name), value };
  // The two characters of the number become one NUL.
  const number = at + UNKNOWN_SEQ_TEXT.length - 3;
  value.copyWithin(number, number + 1)[number] = 0;
  return { name: Buffer.from(name), value: value.subarray(0, -1), hasDataSeq: true };
}

/** @returns null if a batch call cannot create it */
function newFileOf(dirIno: bigint, { name, inode, contents, refusal }: Leaf): NewFile | null {
  if (typeOf(inode) !== 'file' || refusal !== null ||
    (contents === null ? inode.size > 0n : hasHoles(inode, contents.record))) return null;
  const xattrs: NewFile['xattrs'][number][] = [];
  // Two records can refer to one container.
  for (const [text, value] of new Map(contents && recordXattrs(contents, UNKNOWN_SEQ))) {
    xattrs.push(managerXattr(text, value));
  }
  for (const [text, value] of restoredXattrs(inode, 'recovery')) {
    xattrs.push({ name: Buffer.from(text, 'latin1'), value });
  }
  const { mode, uid, gid, size, retention } = inode;
  return {
    dirIno, name, mode, uid, gid, size, retention, xattrs, projectId: inode.project,
    offline: contents !== null, dataVersion: contents === null ? 0n : inode.version,
    atimeNs: inode.atime, mtimeNs: inode.mtime, ctimeNs: inode.ctime, crtimeNs: inode.crtime,
  };
}

/** Whether an interrupted run has created this very file. */
function isAsCreated({ posix, stat, xattrs }: InodeState, file: NewFile): boolean {
  return (['mode', 'uid', 'gid', 'mtimeNs', 'ctimeNs'] as const).every((k) => posix[k] === file[k])
    && (['crtimeNs', 'dataVersion', 'projectId', 'retention'] as const)
      .every((k) => stat[k] === file[k])
    && BigInt(stat.size) === file.size && stat.onlineBlocks === 0
    && stat.offlineBlocks * BLOCK_BYTES === roundUpToBlock(stat.size)
    && xattrs.size === file.xattrs.length
    && file.xattrs.every(({ name, value, hasDataSeq }) => xattrs.get(name.toString('latin1'))
      ?.value.equals(hasDataSeq === true ? withDataSeq(value, stat.dataSeq) : value));
}

export class BatchFiles {
  private readonly existing: Coalescer<bigint, InodeState | null>;
  private readonly calls: Coalescer<NewFile, Created | null>;

  constructor(private readonly volume: Volume) {
    this.existing = new Coalescer(DEFAULT_TUNING.callInodes,
      async (inos) => await volume.batch?.describe(inos, 0) ?? inos.map(() => null));
    this.calls = new Coalescer(CALL_FILES,
      async (files) => await volume.batch?.create(files) ?? files.map(() => null));
  }

  /** How many files the caller should have in progress. */
  get parallel(): number {
    return this.volume.batch === null ? 0 : 2 * CALL_FILES;
  }

  /** @returns null unless the directory has the file now */
  async create(dirIno: bigint, leaf: Leaf): Promise<Created | null> {
    const file = this.volume.batch && newFileOf(dirIno, leaf);
    if (file === null) return null;
    const created = await this.calls.request(file);
    if (created === null || created.isNew) return created;
    const found = await this.existing.request(created.ino);
    return found !== null && isAsCreated(found, file) ? created : null;
  }
}
