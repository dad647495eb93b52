/**
 * Streams the inputs of `restore --files-from` and `--from-report`, from a file or standard input.
 */
import { createReadStream } from 'node:fs';
import type { ListedLoss } from '../../archiver.js';
import { cannot } from '../../archiver.js';
import { decodePath, encodePath, escapePath } from '../../env/os/path_bytes.js';
import { asScoutfsError } from '../../observe/errors.js';
import { UsageError } from '../command.js';
import { BAD_INPUT, badInput, splitRecords } from '../input_records.js';
import { parseLosses } from '../loss_lines.js';

const PATH_BYTES_MAX = 1 << 20;
/** More consecutive empty entries are a hole in the file, or /dev/zero. */
const EMPTY_ENTRIES_MAX = 4096;

async function* readInput(path: string): AsyncGenerator<Buffer, void> {
  try {
    const stream = path === '-' ? process.stdin : createReadStream(encodePath(path));
    yield* stream as AsyncIterable<Buffer>;
  } catch (e) {
    cannot('read', path)(e);
  }
}

export async function* readPaths(list: string): AsyncGenerator<string, void> {
  let [hasNul, emptyEntries] = [false, 0];
  try {
    for await (const record of splitRecords(readInput(list), 0, PATH_BYTES_MAX)) {
      hasNul ||= record.at(-1) === 0;
      if (!hasNul && record.at(-1) === 0x0a) throw badInput('it has lines');
      const path = record.at(-1) === 0 ? record.subarray(0, -1) : record;
      emptyEntries = path.length === 0 ? emptyEntries + 1 : 0;
      if (emptyEntries > EMPTY_ENTRIES_MAX) {
        throw new UsageError(`${escapePath(list)} is not a list of paths: it has more than ${
          EMPTY_ENTRIES_MAX} consecutive NUL bytes; end each path with one NUL`);
      }
      if (path.length > 0) yield decodePath(path);
    }
  } catch (e) {
    if (asScoutfsError(e).code !== BAD_INPUT) throw e;
    throw new UsageError('--files-from needs paths that end with NUL, as from find -print0; '
      + "convert lines with tr '\\n' '\\0'");
  }
}

export async function* readLosses(path: string): AsyncGenerator<ListedLoss> {
  try {
    yield* parseLosses(readInput(path));
  } catch (e) {
    const { code, message } = asScoutfsError(e);
    if (code !== BAD_INPUT) throw e;
    throw new UsageError(
      `${escapePath(path)} is not a report: ${message}; give the whole output of the repair`);
  }
}
