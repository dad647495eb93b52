/**
 * The offline attribute of SMB, which Samba takes from bit 0x1000 of the xattr `user.DOSATTRIB`.
 *
 * A value is a hex string with the attributes, such as "0x20", and a NUL. Samba has since added
 * a little-endian structure that takes precedence, and leaves the string empty from version 4 on:
 *
 *   string, NUL │ pad to 2 │ version 2 │ version 2 │ pad to 4 │ flags 4 │ attributes 4 │ times …
 *                                                              (not in version 1)
 * Invariants
 *   - the bit is set while the file has any offline block, and a value that is written back to
 *     such a file is stored without it
 *   - a program that copies xattrs never gets the bit: the value that is made up for a file
 *     without one is not listed, and a stored value is altered only for Samba
 *   - a value of unknown form is never altered
 *
 * Spec: xattr.md 10.
 */
import type { LockMode, Op } from '../mount/op.js';
import { MODE_READ, MODE_WRITE } from '../mount/op.js';
import type { Inodes } from './inode.js';
import type { Name } from './vfs.js';
import { nameEquals } from './vfs.js';
import type { Xattrs } from './xattr.js';

const NAME = Buffer.from('user.DOSATTRIB');
const OFFLINE = 0x1000;
const VERSION_MAX = 5;
const VERSIONS_BYTES = 4;

interface Parsed {
  attributes: number;
  encode(attributes: number): Buffer;
}

const hexOf = (attributes: number): string => `0x${attributes.toString(16)}`;
const alignUp = (offset: number, unit: number): number => Math.ceil(offset / unit) * unit;

function parseString(text: string): Parsed | null {
  const [, digits, end = ''] = /^0x([0-9a-f]{1,8})(\0?)$/i.exec(text) ?? [];
  if (digits === undefined) return null;

  return { attributes: parseInt(digits, 16), encode: (bits) => Buffer.from(hexOf(bits) + end) };
}

/** Where the version and the fields are, behind a string of this length. */
function layoutAfter(stringBytes: number): { versionAt: number; fieldsAt: number } {
  const versionAt = alignUp(stringBytes + 1, 2);
  return { versionAt, fieldsAt: alignUp(versionAt + VERSIONS_BYTES, 4) };
}

function parseStructure(value: Buffer): Parsed | null {
  const stringBytes = value.indexOf(0);
  const { versionAt, fieldsAt } = layoutAfter(stringBytes);
  if (stringBytes < 0 || value.length < fieldsAt) return null;

  const version = value.readUInt16LE(versionAt);
  const isKnown = version >= 1 && version <= VERSION_MAX &&
    value.readUInt16LE(versionAt + 2) === version;
  const fields = value.subarray(fieldsAt);
  const attributesAt = version === 1 ? 0 : 4;
  if (!isKnown || fields.length < attributesAt + 4) return null;

  const encode = (attributes: number): Buffer => {
    const text = stringBytes === 0 ? '' : hexOf(attributes);
    const layout = layoutAfter(text.length);
    const result = Buffer.concat([Buffer.alloc(layout.fieldsAt), fields]);
    result.write(text);
    value.copy(result, layout.versionAt, versionAt, versionAt + VERSIONS_BYTES);
    result.writeUInt32LE(attributes, layout.fieldsAt + attributesAt);
    return result;
  };
  return { attributes: fields.readUInt32LE(attributesAt), encode };
}

/** @returns `value` itself if its bit is as wanted, or if its form is unknown */
export function withOfflineBit(value: Uint8Array, isOffline: boolean): Uint8Array {
  const bytes = Buffer.from(value.buffer, value.byteOffset, value.length);
  const parsed = parseString(bytes.toString('latin1')) ?? parseStructure(bytes);
  if (parsed === null || ((parsed.attributes & OFFLINE) !== 0) === isOffline) return value;

  return parsed.encode((parsed.attributes ^ OFFLINE) >>> 0);
}

export function isDosAttribName(name: Name): boolean {
  return nameEquals(name, NAME);
}

export class DosAttrib {
  constructor(private readonly inodes: Inodes, private readonly xattrs: Xattrs) {}

  /** @param isSamba called only if its result matters @throws Wait, EIO */
  get(op: Op, ino: number, isSamba: () => boolean): Uint8Array | null {
    const isOffline = this.isOffline(op, ino);
    const stored = this.xattrs.find(op.lockInode(ino, MODE_READ), ino, NAME)?.value;
    if (stored === undefined) return isOffline ? Buffer.from(`${hexOf(OFFLINE)}\0`) : null;

    const shown = withOfflineBit(stored, isOffline);
    return shown === stored || !isSamba() ? stored : shown;
  }

  /** What setxattr(2) stores. @throws Wait */
  valueToStore(op: Op, ino: number, value: Uint8Array): Uint8Array {
    const cleared = withOfflineBit(value, false);
    return cleared === value || !this.isOffline(op, ino, MODE_WRITE) ? value : cleared;
  }

  private isOffline(op: Op, ino: number, mode: LockMode = MODE_READ): boolean {
    return this.inodes.read(op.lockInode(ino, mode), ino).offlineBlocks > 0;
  }
}
