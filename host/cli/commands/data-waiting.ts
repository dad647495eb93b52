/**
 * `scoutfs data-waiting`, `data-wait-err`: list the tasks that wait for offline data, and fail them
 * when the data cannot be staged.
 *
 * Spec: cli.md 1.4, data.md 4.
 */
import { WAIT_OPS } from '../../api/filesystem.js';
import type { CommandSpec } from '../command.js';
import { UsageError } from '../command.js';
import { PATH_OPTION, printAll, required, explain, withFilesystem } from '../mounted.js';
import { parseSize64, parseU64 } from '../values.js';

const ERRNO_MAX = 4095;

export const dataWaitingCommand: CommandSpec = {
  name: 'data-waiting',
  group: 'Archival Agent Support',
  args: [],
  description: 'List the offline blocks that tasks of this mount wait for',
  options: [
    { short: 'I', long: 'inode', value: 'NUMBER',
      description: 'List after this inode; needs -B' },
    { short: 'B', long: 'block', value: 'NUMBER', description: 'List after this block of it' },
    PATH_OPTION,
  ],
  json: 'lines',
  run: async (args, io) => {
    const after = !args.flag('inode') && !args.flag('block') ? { ino: 0n, iblock: 0n }
      : { ino: parseU64(required(args, 'inode')), iblock: parseU64(required(args, 'block')) };
    await withFilesystem(args, (fs) => explain('data_waiting ioctl failed', () =>
      printAll(io, fs.waiters(after),
        (w) => `ino ${w.ino} iblock ${w.iblock} ops ${w.ops.join(',')}`, (w) => w)));
    return 0;
  },
};

/** Parses a negative errno. @returns it as a positive number @throws UsageError */
function parseErr(text: string): number {
  const err = /^-[0-9]+$/.test(text) ? -Number(text) : 0;
  if (err < 1 || err > ERRNO_MAX) {
    throw new UsageError(`err '${text}' must be between -${ERRNO_MAX} and -1`);
  }
  return err;
}

export const dataWaitErrCommand: CommandSpec = {
  name: 'data-wait-err',
  group: 'Archival Agent Support',
  args: [],
  description: 'Fail the tasks that wait for offline data',
  options: [
    { short: 'I', long: 'inode', value: 'NUMBER', description: 'Inode that they wait for' },
    { short: 'V', long: 'version', value: 'VERSION', description: 'Data version of the inode' },
    { short: 'F', long: 'offset', value: 'SIZE', description: 'Start of the byte range' },
    { short: 'C', long: 'count', value: 'SIZE', description: 'Length of the byte range' },
    { short: 'O', long: 'op', value: 'OP', description: 'read, write or change_size' },
    { short: 'E', long: 'err', value: 'ERRNO',
      description: 'Error to return, -4095 to -1 (-5: EIO)' },
    PATH_OPTION,
  ],
  json: true,
  run: async (args, io) => {
    const ino = parseU64(required(args, 'inode'));
    parseU64(required(args, 'version'));
    const offset = parseSize64(required(args, 'offset'));
    const count = parseSize64(required(args, 'count'));
    const opText = required(args, 'op');
    const op = WAIT_OPS.find((name) => name === opText);
    if (op === undefined) {
      throw new UsageError(`op '${opText}' must be one of ${WAIT_OPS.join(', ')}`);
    }
    const errno = parseErr(required(args, 'err'));
    const found = await withFilesystem(args, (fs) => explain('data_wait_err ioctl failed',
      () => fs.failWaiters({ ino, offset, count, op, errno }), 'EIO'));
    io.out(`data_wait_err found ${found} waiters.`);
    io.result({ found });
    return 0;
  },
};
