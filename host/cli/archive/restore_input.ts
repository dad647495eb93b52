/**
 * Streams the paths of `restore --files-from`, or the lines of a manifest, from a file or standard
 * input.
 *
 * Invariant: a list of paths with a NUL is split only there, so its paths can contain any newline.
 * Only a list without one, or UTF-16 text, is split into lines.
 */
import type { Chunks } from '../../admin/input_records.js';
import { BAD_INPUT, badInput, readInput, splitRecords } from '../../admin/input_records.js';
import { decodePath, escapePath } from '../../env/os/path_bytes.js';
import { asScoutfsError } from '../../observe/errors.js';
import { UsageError } from '../command.js';

const NUL = 0;
const NEWLINE = 0x0a;
/** With one character per byte. */
const UTF8_BOM = '\xef\xbb\xbf';
const UTF16_BY_BOM = new Map([['fffe', 'utf-16le'], ['feff', 'utf-16be']]);
const PATH_BYTES_MAX = 1 << 20;
/** More consecutive empty entries are a hole in the file, or /dev/zero. */
const EMPTY_ENTRIES_MAX = 4096;

/** @returns at least the bytes up to the first NUL, unless no path can be that long */
async function readHead(input: AsyncIterator<Buffer, void>): Promise<Buffer> {
  const chunks: Buffer[] = [];
  for (let bytes = 0; bytes <= PATH_BYTES_MAX;) {
    const { done, value } = await input.next();
    if (done === true) break;

    chunks.push(value);
    bytes += value.length;
    if (value.includes(NUL)) break;
  }
  return Buffer.concat(chunks);
}

/** Windows PowerShell writes UTF-16. A path can begin like its BOM, so text must follow too. */
function utf16EncodingOf(head: Buffer): string | undefined {
  const encoding = UTF16_BY_BOM.get(head.toString('hex', 0, 2));
  if (encoding === undefined) return undefined;

  const text = new TextDecoder(encoding).decode(head);
  const isText = !text.includes('\0') && /[ -~]{2}|\n/.test(text);
  return isText ? encoding : undefined;
}

/** Split at NUL, it would give single characters, of which `.` and `/` name whole trees. */
function checkNotUtf16(head: Buffer): void {
  const records = head.toString('latin1').split('\0');
  const isSingle = (i: number): boolean => records[i]?.length === 1;
  const isUtf16 = records.some((_, i) => [i, i + 1, i + 2].every(isSingle) &&
    /[./\n]/.test(records.slice(i, i + 3).join('')));
  if (isUtf16) throw badInput('it looks like UTF-16 without a byte order mark');
}

async function* toUtf8(chunks: Chunks, encoding: string): AsyncGenerator<Buffer, void> {
  const decoder = new TextDecoder(encoding);
  for await (const chunk of chunks) yield Buffer.from(decoder.decode(chunk, { stream: true }));
  yield Buffer.from(decoder.decode());
}

async function* splitAtNul(chunks: Chunks): AsyncGenerator<Buffer, void> {
  let emptyEntries = 0;
  for await (const record of splitRecords(chunks, NUL, PATH_BYTES_MAX)) {
    const path = record.at(-1) === NUL ? record.subarray(0, -1) : record;
    emptyEntries = path.length === 0 ? emptyEntries + 1 : 0;
    if (emptyEntries > EMPTY_ENTRIES_MAX) {
      throw badInput(`it has more than ${EMPTY_ENTRIES_MAX} consecutive NUL bytes`);
    }
    yield path;
  }
}

async function* splitLines(chunks: Chunks): AsyncGenerator<Buffer, void> {
  let lineNumber = 0;
  for await (const record of splitRecords(chunks, NEWLINE, PATH_BYTES_MAX)) {
    lineNumber++;
    if (record.includes(NUL)) throw badInput(`line ${lineNumber} has a NUL byte`);

    let line = record.toString('latin1').replace(/\r?\n$/, '');
    if (lineNumber === 1 && line.startsWith(UTF8_BOM)) line = line.slice(UTF8_BOM.length);
    yield Buffer.from(line, 'latin1');
  }
}

function splitPaths(head: Buffer, rest: Chunks): AsyncIterable<Buffer> {
  const chunks = (async function* () {
    yield head;
    yield* rest;
  })();

  const encoding = utf16EncodingOf(head);
  if (encoding !== undefined) return splitLines(toUtf8(chunks, encoding));
  if (!head.includes(NUL)) return splitLines(chunks);

  checkNotUtf16(head);
  return splitAtNul(chunks);
}

/** Without their separators. @throws BAD_INPUT */
export async function* readEntries(list: string): AsyncGenerator<Buffer, void> {
  await using input = readInput(list);
  yield* splitPaths(await readHead(input), input);
}

export async function* readPaths(list: string): AsyncGenerator<string, void> {
  try {
    for await (const path of readEntries(list)) {
      if (path.length > 0) yield decodePath(path);
    }
  } catch (e) {
    const { code, message } = asScoutfsError(e);
    if (code !== BAD_INPUT) throw e;
    throw new UsageError(`${escapePath(list)} is not a list of paths: ${message}; `
      + 'give one path per line, or end each path with one NUL');
  }
}
