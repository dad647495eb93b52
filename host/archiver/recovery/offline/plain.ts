/**
 * Recognizes the catalogue lines about which nothing has to be decided: the system calls of
 * `rebuild` would store exactly what the line says, and report nothing.
 *
 * Invariant: it only accepts. Whatever it does not know is left to `rebuild`, which has the rules.
 */
import { chmodAcl, decodeAcl, encodeAcl, isEquivalent } from '../../../core/acl.js';
import { SYMLINK_MAX_SIZE, XATTR_MAX_NAME_LEN, XATTR_MAX_VAL_LEN } from '../../../core/format.js';
import { COUNTER_MAX } from '../../../core/load_gap.js';
import { hasValidNamespace, parseTags } from '../../../tools/check/xattr.js';
import { BoundedCache } from '../../../util/bounded_cache.js';
import type { InodeLine } from '../../catalogue/line.js';
import { ROOT_INO } from '../../catalogue/line.js';
import { ACCESS_ACL } from '../../catalogue/records.js';
import { restoredXattrs } from '../../restore/attributes.js';
import type { Contents } from '../../restore/contents.js';
import { recordXattrs } from '../../restore/contents.js';
import { pinOwnerOf } from '../../restore/recovered_pins.js';
import { plainContents } from '../../restore/versions.js';
import { isDevice, typeOf } from '../../volume/file_type.js';
import { BLOCK_BYTES, roundUpToBlock } from '../../volume/volume.js';

const NO_ID = 0xffffffff;
const SYMLINK_MODE = 0o120777;
const RDEV_MAX = 0xffffffffn;
const SIZE_MAX = 2n ** 52n;
/** 37,000 years. */
const TIME_NS_MAX = 2n ** 70n;
const BLOCK = BigInt(BLOCK_BYTES);
const CACHED_NAMES = 1000;

/** All that an inode gets besides the fields of its line. */
export interface Plain {
  /** Null unless it is a file with data. */
  contents: Contents | null;
  /** By names with one character per byte. */
  xattrs: Map<string, Buffer>;
}

const isTime = (ns: bigint): boolean => ns > -TIME_NS_MAX && ns < TIME_NS_MAX;

function hasPlainFileFields({ size, dataSeq, version, holes }: InodeLine): boolean {
  if (size > SIZE_MAX || dataSeq > COUNTER_MAX || (size > 0n && version === 0n)) return false;
  const end = roundUpToBlock(Number(size));
  return holes.every(([offset, length]) =>
    offset % BLOCK === 0n && length % BLOCK === 0n && length > 0n && offset + length <= end);
}

function hasPlainFields(line: InodeLine, fmtVers: number): boolean {
  if (line.uid === NO_ID || line.gid === NO_ID) return false;
  if (![line.atime, line.mtime, line.ctime, line.crtime].every(isTime)) return false;
  if (line.rdev > (isDevice(line) ? RDEV_MAX : 0n)) return false;
  if (fmtVers < 2 && (line.project !== 0n || line.retention)) return false;

  const type = typeOf(line);
  if (type === 'file') return hasPlainFileFields(line);
  if (line.size !== 0n || line.version !== 0n || line.dataSeq !== 0n || line.retention) {
    return false;
  }
  // The root stays private until the tree is complete.
  if (type === 'directory') return line.ino !== ROOT_INO;

  // Its project id is that of the directory in which `rebuild` creates it.
  if (line.links.length > 1) return false;
  const { mode, target } = line;
  return type === 'special' || (mode === SYMLINK_MODE && target.length > 0 &&
    target.length < SYMLINK_MAX_SIZE && !target.includes(0));
}

/** Whether setting it, and then the mode, stores these very bytes. */
function isPlainAcl(line: InodeLine, name: string, value: Buffer): boolean {
  const acl = decodeAcl(value);
  if (acl === null || acl.length === 0 || typeOf(line) === 'symlink') return false;
  if (name !== ACCESS_ACL) return typeOf(line) === 'directory' && value.equals(encodeAcl(acl));
  return !isEquivalent(acl) && value.equals(encodeAcl(chmodAcl(acl, line.mode)));
}

/** The writer makes no index items, and no totals besides those of the references. */
function isPlainName(name: string): boolean {
  const tags = parseTags(name);
  return tags !== null && !tags.indx && !tags.totl && hasValidNamespace(name) &&
    name.length <= XATTR_MAX_NAME_LEN && name.indexOf('.') < name.length - 1;
}

const plainNames = new BoundedCache<string, boolean>(CACHED_NAMES);

function isPlainXattr(line: InodeLine, name: string, value: Buffer): boolean {
  if (!plainNames.getOrCompute(name, () => isPlainName(name))) return false;
  if (name.startsWith('system.')) return isPlainAcl(line, name, value);

  const type = typeOf(line);
  if (type === 'file') return true;
  // The pin of a directory has a position in it, and the kernel validates capabilities.
  if (pinOwnerOf(name) !== null || name === 'security.capability') return false;
  return type === 'directory' || !name.startsWith('user.');
}

/** Whether the data is within reach is not known here. @returns null if it needs a decision */
export function asPlain(line: InodeLine, fmtVers: number): Plain | null {
  const contents = hasPlainFields(line, fmtVers) ? plainContents(line) : undefined;
  if (contents === undefined) return null;

  const xattrs = restoredXattrs(line, 'recovery');
  for (const [name, value] of xattrs) if (!isPlainXattr(line, name, value)) return null;
  if (contents !== null) {
    for (const [name, value] of recordXattrs(contents, line.dataSeq)) xattrs.set(name, value);
  }

  for (const value of xattrs.values()) if (value.length > XATTR_MAX_VAL_LEN) return null;
  return { contents, xattrs };
}
