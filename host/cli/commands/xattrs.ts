/**
 * `scoutfs list-hidden-xattrs`, `search-xattrs`, `read-xattr-index`, `read-xattr-totals`: commands
 * for tagged xattrs. An xattr named `scoutfs.hide.srch.totl.NAME.1.2.3` is omitted from listings,
 * is found by search-xattrs, and has its value added to the total 1.2.3.
 *
 * Spec: cli.md 1.4, xattr.md 6 to 9.
 */
import type { XattrIndexPosition } from '../../api/filesystem.js';
import { errnoError } from '../../observe/errors.js';
import type { CommandSpec } from '../command.js';
import { PATH_OPTION, bytesJson, printAll, explain, withFile, withFilesystem } from '../mounted.js';
import { parseU64 } from '../values.js';

const MAJOR_MAX = 255n;
const FIRST_PRINTABLE = 0x20;
const LAST_PRINTABLE = 0x7e;

/** Replaces unprintable bytes for terminal output. */
function printable(name: Uint8Array): string {
  return Buffer.from(name.map((c) =>
    c < FIRST_PRINTABLE || c > LAST_PRINTABLE ? '?'.charCodeAt(0) : c)).toString('latin1');
}

export const listHiddenXattrsCommand: CommandSpec = {
  name: 'list-hidden-xattrs',
  group: 'Additional Information',
  args: ['FILE'],
  description: 'List the names of a file\'s hidden xattrs',
  options: [],
  json: 'lines',
  run: async (args, io) => {
    await withFile(args.positional(0), 'r', (file) => explain('listxattr_hidden ioctl failed', () =>
      printAll(io, file.hiddenXattrs(), printable, (name) => bytesJson('name', name))));
    return 0;
  },
};

export const searchXattrsCommand: CommandSpec = {
  name: 'search-xattrs',
  group: 'Additional Information',
  args: ['XATTR-NAME'],
  description: 'List the inodes that may have an xattr with the srch tag',
  options: [PATH_OPTION],
  json: 'lines',
  run: async (args, io) => {
    await withFilesystem(args, (fs) => explain('search_xattrs ioctl failed', () =>
      printAll(io, fs.search(args.positional(0)), String, (ino) => ({ ino }))));
    return 0;
  },
};

/** `a.b.ino`. @throws EINVAL */
function parsePosition(text: string, which: string): XattrIndexPosition {
  const parts = text.split('.');
  let numbers: bigint[];
  try {
    numbers = parts.map(parseU64);
  } catch {
    numbers = [];
  }
  const [major, minor, ino] = numbers;
  if (numbers.length !== 3 || major === undefined || minor === undefined || ino === undefined) {
    throw errnoError('EINVAL', `bad index position entry argument '${text}', it must be in the `
      + 'form "a.b.ino" where each value can be prefixed by \'0\' for octal or \'0x\' for hex');
  }
  if (major > MAJOR_MAX) {
    throw errnoError('EINVAL', `${which} major index position '${major}' must be between 0 and `
      + `${MAJOR_MAX}, inclusive.`);
  }
  return { major: Number(major), minor, ino };
}

function isAfter(a: XattrIndexPosition, b: XattrIndexPosition): boolean {
  if (a.major !== b.major) return a.major > b.major;
  return a.minor === b.minor ? a.ino > b.ino : a.minor > b.minor;
}

const positionText = (p: XattrIndexPosition): string => `${p.major}.${p.minor}.${p.ino}`;

export const readXattrIndexCommand: CommandSpec = {
  name: 'read-xattr-index',
  group: 'Additional Information',
  args: ['[FIRST]', '[LAST]'],
  description: 'List inodes by the index position a.b of their xattrs with the indx tag',
  options: [PATH_OPTION],
  json: 'lines',
  run: async (args, io) => {
    const first = parsePosition(args.optional(0) ?? '0.0.0', 'initial');
    const last = parsePosition(args.optional(1) ?? `${MAJOR_MAX}.-1.-1`, 'last');
    if (isAfter(first, last)) {
      throw errnoError('EINVAL', `first index position ${positionText(first)} must be less than `
        + `last index position ${positionText(last)}`);
    }
    await withFilesystem(args, (fs) => explain('read_xattr_index ioctl failed', () =>
      printAll(io, fs.xattrIndex(first, last), (e) => `${e.major}.${e.minor} = ${e.ino}`,
        ({ major, minor, ino }) => ({ major, minor, ino }))));
    return 0;
  },
};

export const readXattrTotalsCommand: CommandSpec = {
  name: 'read-xattr-totals',
  group: 'Additional Information',
  args: [],
  description: 'List the total and count of the values of xattrs with the totl tag',
  options: [PATH_OPTION],
  json: 'lines',
  run: async (args, io) => {
    await withFilesystem(args, (fs) => explain('read_xattr_totals ioctl failed', () =>
      printAll(io, fs.totals(), (t) => `${t.name.join('.')} = ${t.total}, ${t.count}`,
        ({ name, total, count }) => ({ name, total, count }))));
    return 0;
  },
};
