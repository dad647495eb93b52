/**
 * `scoutfs walk-inodes`, `ino-path`, `get-referring-entries`, `get-allocated-inos`: look up inodes
 * by number, for applications that store inode numbers rather than paths.
 *
 * Spec: cli.md 1.4.
 */
import type { SeqIndex, SeqPosition } from '../../api/seq_index.js';
import type { CommandSpec, OptionSpec } from '../command.js';
import { UsageError } from '../command.js';
import { PATH_OPTION, bytesJson, printAll, required, explain, withFilesystem } from '../mounted.js';
import { parseInRange, parseU64 } from '../values.js';

const HEADER_EVERY = 25;
const WIDTHS = [20, 20, 10, 20] as const;
const U32_MAX = 0xffffffff;
const INDEXES: Readonly<Record<string, SeqIndex>> = { meta_seq: 'meta', data_seq: 'data' };

const columns = (...cells: (string | number | bigint)[]): string =>
  cells.map((cell, i) => String(cell).padEnd(WIDTHS[i] ?? 0)).join(' ');

/** `major[.minor[.ino]]`; missing parts are 0. @throws UsageError */
function parsePosition(text: string): SeqPosition {
  const [major = '', minor = '0', ino = '0', ...more] = text.split('.');
  if (more.length > 0) throw new UsageError(`index position '${text}' must be major[.minor[.ino]]`);
  return {
    seq: parseU64(major), ino: parseU64(ino),
    minor: minor === '-1' ? U32_MAX : parseInRange(minor, 'minor', 0, U32_MAX),
  };
}

export const walkInodesCommand: CommandSpec = {
  name: 'walk-inodes',
  group: 'Search Acceleration',
  args: ['meta_seq|data_seq', 'FIRST', 'LAST'],
  description: 'List inodes in the order of their last change (0 -1 for all; write -- before -1)',
  options: [PATH_OPTION],
  json: 'lines',
  run: async (args, io) => {
    const index = INDEXES[args.positional(0).toLowerCase()];
    if (index === undefined) {
      throw new UsageError(
        `unknown index '${args.positional(0)}': it must be meta_seq or data_seq`);
    }
    const [first, last] = [parsePosition(args.positional(1)), parsePosition(args.positional(2))];
    const header = columns('#', 'major', 'minor', 'ino');
    await withFilesystem(args, (fs) => explain('walk_inodes ioctl failed', () =>
      printAll(io, fs.inodes(index, first, last), ({ seq, minor, ino }, nr) =>
        `${nr % HEADER_EVERY === 0 ? `${header}\n` : ''}${columns(nr, seq, minor, ino)}`,
      ({ seq, minor, ino }) => ({ major: seq, minor, ino }))));
    return 0;
  },
};

/** @throws UsageError if invalid or 0 */
function parseIno(text: string): bigint {
  const ino = parseU64(text);
  if (ino === 0n) throw new UsageError('the inode number must not be 0');
  return ino;
}

export const inoPathCommand: CommandSpec = {
  name: 'ino-path',
  group: 'Search Acceleration',
  args: ['INODE-NUM'],
  description: 'Print all paths of an inode, from the root of the filesystem',
  options: [PATH_OPTION],
  json: 'lines',
  run: async (args, io) => {
    const ino = parseIno(args.positional(0));
    await withFilesystem(args, (fs) => explain('ino_path ioctl failed', () =>
      printAll(io, fs.links(ino), ({ path }) => path, ({ path, dirIno, dirPos }) =>
        ({ ...bytesJson('path', path), dir_ino: dirIno, dir_pos: dirPos }))));
    return 0;
  },
};

export const getReferringEntriesCommand: CommandSpec = {
  name: 'get-referring-entries',
  group: 'Search Acceleration',
  args: ['INODE-NUM'],
  description: 'Print the directory entries that refer to an inode',
  options: [PATH_OPTION],
  json: 'lines',
  run: async (args, io) => {
    const ino = parseIno(args.positional(0));
    await withFilesystem(args, (fs) => explain('get_referring_entries ioctl failed', () =>
      printAll(io, fs.referringEntries(ino), (e) => Buffer.concat([
        Buffer.from(`dir ${e.dirIno} pos ${e.dirPos} type ${e.type} name `), e.name,
      ]), (e) => ({
        dir_ino: e.dirIno, dir_pos: e.dirPos, type: e.type, ...bytesJson('name', e.name),
      }))));
    return 0;
  },
};

const INO: OptionSpec = {
  short: 'i', long: 'ino', value: 'NUMBER', description: 'The first inode number to check',
};

export const getAllocatedInosCommand: CommandSpec = {
  name: 'get-allocated-inos',
  group: 'Debugging commands',
  args: [],
  description: 'List allocated inode numbers from NUMBER to the end of its group of 1024',
  options: [PATH_OPTION, INO,
    { short: 's', long: 'single', description: 'List only NUMBER, if it is allocated' }],
  json: 'lines',
  run: async (args, io) => {
    const start = parseU64(required(args, 'ino'));
    const inos = await withFilesystem(args, (fs) =>
      explain('get_allocated_inos ioctl failed', () => fs.allocatedInos(start)));
    await printAll(io, args.flag('single') ? inos.filter((ino) => ino === start) : inos, String,
      (ino) => ({ ino }));
    return 0;
  },
};
