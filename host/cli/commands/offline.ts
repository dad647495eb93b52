/**
 * `scoutfs release`, `stage`, `punch-offline`, `move-blocks`: free, restore, discard and move the
 * data blocks of a file.
 *
 *   V=$(scoutfs stat -s data_version film.mov)
 *   cp film.mov /archive/ && scoutfs release -V $V film.mov
 *   scoutfs stage -V $V /archive/film.mov film.mov
 *
 * Spec: cli.md 1.4, data.md 6.
 */
import { createReadStream } from 'node:fs';
import type { BigIntStats } from 'node:fs';
import { stat } from 'node:fs/promises';
import { failure } from '../../api/descriptor.js';
import type { ArchiveFile } from '../../api/file.js';
import { openFile } from '../../api/open.js';
import { PIECE_BYTES, Stager, piecesOf } from '../../api/staging.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { strerrorNr } from '../../observe/strerror.js';
import { parseVersion } from './attr-x.js';
import { checkHasCopy } from '../archive/release_guard.js';
import type { Args, CommandSpec, OptionSpec } from '../command.js';
import { required, explain, withFile } from '../mounted.js';
import { parseSize64, parseU64 } from '../values.js';

const BLOCK = 4096n;
const VERSION: OptionSpec = {
  short: 'V', long: 'data-version', value: 'VERSION',
  description: 'Data version that the file must have (scoutfs stat FILE)',
};
const OFFSET: OptionSpec = {
  short: 'o', long: 'offset', value: 'SIZE', description: 'Start offset, a multiple of 4 KiB',
};
const LENGTH: OptionSpec = {
  short: 'l', long: 'length', value: 'SIZE', description: 'Byte count; 0: to EOF',
};

const versionOf = (args: Args): bigint =>
  parseVersion(required(args, 'data-version'), 'data-version');
const sizeOf = (args: Args, long: string): bigint => parseSize64(args.value(long) ?? '0');

/** Opens the file for writing, which is how Linux reports that it is a running program. */
async function openUnlessRunning(path: string): Promise<ArchiveFile> {
  return openFile(path, 'r+').catch((e: unknown) => {
    const { errno, message } = asScoutfsError(e);
    if (errno !== 'ETXTBSY') throw e;
    throw errnoError(errno, `${message}: it is a running program; --force releases it anyway`);
  });
}

export const releaseCommand: CommandSpec = {
  name: 'release',
  group: 'Archival Agent Support',
  args: ['FILE'],
  description: 'Free the blocks of a file whose data is in the archive',
  options: [VERSION, OFFSET, LENGTH, {
    short: 'f', long: 'force',
    description: 'Also release a file that the archive manager has not copied, or a running '
      + 'program, which then blocks until it is staged',
  }],
  json: true,
  run: async (args, io) => {
    const dataVersion = versionOf(args);
    const [offset, given] = [sizeOf(args, 'offset'), sizeOf(args, 'length')];
    const path = args.positional(0);
    await using file = await (args.flag('force') ? openFile(path, 'manage')
      : openUnlessRunning(path));
    const range = { offset: Number(offset), length: given === 0n ? Infinity : Number(given) };
    if (!args.flag('force')) await checkHasCopy(args, io, path, file, range);
    const length = given === 0n ? ((await file.inode()).size + BLOCK - 1n) / BLOCK * BLOCK : given;
    await explain('release ioctl failed', () => file.release({ dataVersion, offset, length }));
    io.result({ offset, length, data_version: dataVersion });
    return 0;
  },
};

/**
 * Rejects an archive copy of the wrong size before anything is staged. Without --offset and
 * --length the copy has to be the whole file. A range that --length gives explicitly is left to
 * STAGE, whose errors upstream's tests expect.
 */
function checkCopy(args: Args, copy: BigIntStats, fileSize: bigint): void {
  const [from, to] = [args.positional(0), args.positional(1)];
  const [offset, length] = [sizeOf(args, 'offset'), sizeOf(args, 'length')];
  const whole = !args.flag('offset') && !args.flag('length');
  const refuse = (why: string): never => { throw errnoError('EIO', `'${from}' ${why}`); };
  if (!copy.isFile()) {
    if (whole) refuse('is not a regular file, so its size is unknown; give --length');
    return;
  }
  const end = offset + copy.size;
  const has = `it has ${copy.size} bytes`;
  if (length !== 0n) {
    if (copy.size < length) refuse(`is too short: ${has}, --length is ${length}`);
  } else if (end > fileSize) {
    refuse(`is too long: ${has}, '${to}' ends at ${fileSize}; check that it is the right copy`);
  } else if (end < fileSize && (whole || copy.size % BLOCK !== 0n)) {
    refuse(`is too short: ${has}, '${to}' ends at ${fileSize}; `
      + 'to stage a part, give --offset and whole blocks');
  }
}

/** The first `length` bytes of the archive copy, which may be a pipe. */
async function* readCopy(path: string, length: bigint): AsyncGenerator<Uint8Array> {
  let left = length;
  try {
    const end = Math.min(Number(length - 1n), Number.MAX_SAFE_INTEGER);
    const source: AsyncIterable<Buffer> =
      createReadStream(path, { end, highWaterMark: Math.min(PIECE_BYTES, end + 1) });
    for await (const chunk of source) {
      left -= BigInt(chunk.length);
      yield chunk;
    }
  } catch (e) {
    throw failure(`failed to read '${path}'`, e);
  }
  if (left > 0n) {
    throw errnoError('EIO', `'${path}' ended ${left} bytes early: error ${strerrorNr('EIO')}`);
  }
}

export const stageCommand: CommandSpec = {
  name: 'stage',
  group: 'Archival Agent Support',
  args: ['ARCHIVE-FILE', 'STAGE-FILE'],
  description: 'Restore the data of a released file from its archive copy',
  options: [VERSION, OFFSET, { ...LENGTH, description: 'Byte count; 0: size of ARCHIVE-FILE' }],
  json: true,
  run: async (args, io) => {
    const [from, to] = [args.positional(0), args.positional(1)];
    const dataVersion = versionOf(args);
    const [offset, given] = [sizeOf(args, 'offset'), sizeOf(args, 'length')];
    const copy = await explain(`failed to stat '${from}'`, () => stat(from, { bigint: true }));
    const length = given !== 0n ? given : copy.size;
    await withFile(to, 'manage', async (file) => {
      const inode = await file.inode();
      if (inode.isDirectory()) throw failure(`failed to open '${to}'`, errnoError('EISDIR'));
      checkCopy(args, copy, inode.size);
      if (length === 0n) return;
      const stager = new Stager(file, dataVersion, offset);
      for await (const piece of piecesOf(readCopy(from, length))) {
        await stager.stage(piece).catch((e: unknown) => {
          const why = strerrorNr(asScoutfsError(e).errno);
          throw errnoError('EIO', `stage returned -1, not ${piece.length}: error ${why}`);
        });
      }
    });
    io.result({ offset, length, data_version: dataVersion });
    return 0;
  },
};

export const punchOfflineCommand: CommandSpec = {
  name: 'punch-offline',
  group: 'Archival Agent Support',
  args: ['PATH'],
  description: 'Discard offline data, leaving a hole',
  options: [OFFSET, { ...LENGTH, description: 'Byte count, a multiple of 4 KiB' }, VERSION],
  json: true,
  run: async (args, io) => {
    const [offset, length] = [parseSize64(required(args, 'offset')),
      parseSize64(required(args, 'length'))];
    const dataVersion = parseU64(required(args, 'data-version'));
    await withFile(args.positional(0), 'r+', (file) => explain('punch_offline ioctl failed',
      () => file.punchOffline({ offset, length, dataVersion })));
    io.result({ offset, length, data_version: dataVersion });
    return 0;
  },
};

export const moveBlocksCommand: CommandSpec = {
  name: 'move-blocks',
  group: 'Archival Agent Support',
  args: ['FROM_FILE', 'TO_FILE'],
  description: 'Move blocks from one file to another without copying them',
  options: [
    { short: 'f', long: 'from-offset', value: 'SIZE', description: 'Offset in FROM_FILE' },
    { short: 'l', long: 'length', value: 'SIZE', description: 'Byte count' },
    { short: 't', long: 'to-offset', value: 'SIZE', description: 'Offset in TO_FILE' },
  ],
  json: true,
  run: async (args, io) => {
    const [from, to] = [args.positional(0), args.positional(1)];
    const [fromOffset, length, toOffset] = [parseSize64(required(args, 'from-offset')),
      parseSize64(required(args, 'length')), parseSize64(required(args, 'to-offset'))];
    await withFile(from, 'r+', (source) => withFile(to, 'r+', (target) =>
      explain(`ioctl failed on '${to}'`,
        () => target.moveFrom(source, { fromOffset, length, toOffset }))));
    io.result({ from_offset: fromOffset, length, to_offset: toOffset });
    return 0;
  },
};
