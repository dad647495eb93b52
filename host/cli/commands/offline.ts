/**
 * `scoutfs release`, `stage`, `punch-offline`, `move-blocks`: data leaves the disk and comes back
 * while the file stays.
 *
 *   V=$(scoutfs stat -s data_version film.mov)
 *   cp film.mov /archive/ && scoutfs release -V $V film.mov
 *   scoutfs stage -V $V /archive/film.mov film.mov
 *
 * Spec: cli.md 1.4, data.md 6.
 */
import { createReadStream } from 'node:fs';
import { stat } from 'node:fs/promises';
import type { ArchiveFile } from '../../archive/file.js';
import { piecesOf } from '../../archive/file.js';
import type { ErrnoName } from '../../observe/errors.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { strerrorNr } from '../../observe/strerror.js';
import { parseVersion } from './attr-x.js';
import type { Args, CommandSpec, OptionSpec } from '../command.js';
import { required, saying, withFile } from '../mounted.js';
import { parseSize64, parseU64 } from '../values.js';

const BLOCK = 4096n;
const VERSION: OptionSpec = {
  short: 'V', long: 'data-version', value: 'VERSION',
  description: 'Data version that the file must have (scoutfs stat)',
};
const OFFSET: OptionSpec = {
  short: 'o', long: 'offset', value: 'SIZE', description: 'Where to begin, a multiple of 4 KiB',
};
const LENGTH: OptionSpec = {
  short: 'l', long: 'length', value: 'SIZE', description: 'How much; 0: to the end',
};

const versionOf = (args: Args): bigint =>
  parseVersion(required(args, 'data-version'), 'data-version');
const sizeOf = (args: Args, long: string): bigint => parseSize64(args.value(long) ?? '0');

export const releaseCommand: CommandSpec = {
  name: 'release',
  group: 'Archival Agent Support',
  args: ['FILE'],
  description: 'Free the blocks of a file whose data is in the archive',
  options: [VERSION, OFFSET, LENGTH],
  json: true,
  run: async (args, io) => {
    const dataVersion = versionOf(args);
    const [offset, given] = [sizeOf(args, 'offset'), sizeOf(args, 'length')];
    await withFile(args.positional(0), 'r+', async (file) => {
      const length = given === 0n
        ? ((await file.inode()).size + BLOCK - 1n) / BLOCK * BLOCK : given;
      await saying('release ioctl failed', () => file.release({ dataVersion, offset, length }));
      io.result({ offset, length, data_version: dataVersion });
    });
    return 0;
  },
};

/** Stages one piece. @throws EIO saying what came back */
async function stagePiece(file: ArchiveFile, piece: Uint8Array, dataVersion: bigint, offset: bigint,
  wanted: bigint): Promise<void> {
  let staged = -1;
  let errno: ErrnoName = 'EIO';
  try {
    staged = await file.stagePiece(piece, { dataVersion, offset });
  } catch (e) {
    ({ errno } = asScoutfsError(e));
  }
  if (BigInt(staged) === wanted) return;
  throw errnoError('EIO', `stage returned ${staged}, not ${wanted}: error ${strerrorNr(errno)}`);
}

export const stageCommand: CommandSpec = {
  name: 'stage',
  group: 'Archival Agent Support',
  args: ['ARCHIVE-FILE', 'STAGE-FILE'],
  description: 'Bring the data of a released file back from a copy',
  options: [VERSION, OFFSET, { ...LENGTH, description: 'How much; 0: size of ARCHIVE-FILE' }],
  json: true,
  run: async (args, io) => {
    const [from, to] = [args.positional(0), args.positional(1)];
    const dataVersion = versionOf(args);
    const start = sizeOf(args, 'offset');
    const given = sizeOf(args, 'length');
    const length = given !== 0n ? given : BigInt(await saying(`failed to stat '${from}'`,
      async () => (await stat(from)).size));
    let left = length;
    await withFile(to, 'r+', async (file) => {
      const source = createReadStream(from);
      for await (const piece of piecesOf(source)) {
        const part = BigInt(piece.length) > left ? piece.subarray(0, Number(left)) : piece;
        await stagePiece(file, part, dataVersion, start + length - left, BigInt(part.length));
        left -= BigInt(part.length);
        if (left === 0n) break;
      }
    });
    if (left > 0n) {
      throw errnoError('EIO', `'${from}' ended ${left} bytes early: error ${strerrorNr('EIO')}`);
    }
    io.result({ offset: start, length, data_version: dataVersion });
    return 0;
  },
};

export const punchOfflineCommand: CommandSpec = {
  name: 'punch-offline',
  group: 'Archival Agent Support',
  args: ['PATH'],
  description: 'Give up offline data: the blocks become a hole',
  options: [OFFSET, { ...LENGTH, description: 'How much, a multiple of 4 KiB' }, VERSION],
  json: true,
  run: async (args, io) => {
    const [offset, length] = [parseSize64(required(args, 'offset')),
      parseSize64(required(args, 'length'))];
    const dataVersion = parseU64(required(args, 'data-version'));
    await withFile(args.positional(0), 'r+', (file) => saying('punch_offline ioctl failed',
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
    { short: 'f', long: 'from-offset', value: 'SIZE', description: 'Where they are' },
    { short: 'l', long: 'length', value: 'SIZE', description: 'How many bytes' },
    { short: 't', long: 'to-offset', value: 'SIZE', description: 'Where they go' },
  ],
  json: true,
  run: async (args, io) => {
    const [from, to] = [args.positional(0), args.positional(1)];
    const [fromOffset, length, toOffset] = [parseSize64(required(args, 'from-offset')),
      parseSize64(required(args, 'length')), parseSize64(required(args, 'to-offset'))];
    await withFile(from, 'r+', (source) => withFile(to, 'r+', (target) =>
      saying(`ioctl failed on '${to}'`,
        () => target.moveFrom(source, { fromOffset, length, toOffset }))));
    io.result({ from_offset: fromOffset, length, to_offset: toOffset });
    return 0;
  },
};
