/**
 * Splits an input of any size into records. Memory holds one chunk and one record.
 */
import { createReadStream } from 'node:fs';
import { cannot } from '../archiver.js';
import { encodePath } from '../env/os/path_bytes.js';
import { ScoutfsError } from '../observe/errors.js';

export type Chunks = AsyncIterable<Buffer> | Iterable<Buffer>;

export const BAD_INPUT = 'BAD_INPUT';

export const badInput = (message: string): ScoutfsError =>
  new ScoutfsError(BAD_INPUT, 'EINVAL', { message });

const tooLong = (bytesMax: number): ScoutfsError => badInput(`an entry exceeds ${bytesMax} bytes`);

/** Each record with its separator, which the last one can lack. @throws BAD_INPUT */
export async function* splitRecords(chunks: Chunks, separator: number, bytesMax: number):
AsyncGenerator<Buffer, void, undefined> {
  let [pieces, bytes]: [Buffer[], number] = [[], 0];
  for await (const chunk of chunks) {
    for (let start = 0, end; start < chunk.length; start = end) {
      end = chunk.indexOf(separator, start) + 1 || chunk.length;
      pieces.push(chunk.subarray(start, end));
      bytes += end - start;
      if (bytes > bytesMax) throw tooLong(bytesMax);
      if (chunk[end - 1] !== separator) break;
      yield Buffer.concat(pieces);
      [pieces, bytes] = [[], 0];
    }
  }
  if (bytes > 0) yield Buffer.concat(pieces);
}

/** @param text with one character per byte */
function parse(text: string): unknown {
  try {
    return JSON.parse(Buffer.from(text, 'latin1').toString());
  } catch {
    throw badInput('its JSON is invalid or truncated');
  }
}

/**
 * The elements of one array in a JSON object. This only finds where the elements of the object's
 * arrays end; `JSON.parse` reads each of them, and at the end the object without them.
 * @param key has only letters
 * @throws BAD_INPUT, possibly after the last element
 */
export async function* jsonElements(chunks: Chunks, key: string, bytesMax: number):
AsyncGenerator<unknown, void, undefined> {
  const opening = new RegExp(`"${key}"\\s*:\\s*\\[$`);
  let [outline, pending, depth, isInString, isEscaped] = ['', '', 0, false, false];
  let array = null as 'wanted' | 'other' | null;
  for await (const chunk of chunks) {
    const text = chunk.toString('latin1');
    let start = 0;
    for (let i = 0; i < text.length; i++) {
      const char = text[i];
      if (isInString) {
        isInString = isEscaped || char !== '"';
        isEscaped = !isEscaped && char === '\\';
        continue;
      }
      if (depth === 1 && char === '[') {
        pending += text.slice(start, i + 1);
        array = opening.test(pending) ? 'wanted' : 'other';
        [outline, pending, start] = [`${outline}${pending}]`, '', i + 1];
      } else if (depth === 2 && array !== null && (char === ',' || char === ']')) {
        pending += text.slice(start, i);
        if (array === 'wanted' && pending.trim() !== '') yield parse(pending);
        [pending, start] = ['', i + 1];
        if (char === ']') array = null;
      }
      isInString = char === '"';
      if (char === '[' || char === '{') depth++;
      if (char === ']' || char === '}') depth--;
    }
    pending += text.slice(start);
    if (outline.length + pending.length > bytesMax) throw tooLong(bytesMax);
  }
  const object = parse(array === null ? outline + pending : '') as Record<string, unknown> | null;
  if (!Array.isArray(object?.[key])) throw badInput(`its JSON has no array "${key}"`);
}

/** @param path `-` is standard input */
export async function* readInput(path: string): AsyncGenerator<Buffer, void> {
  try {
    const stream = path === '-' ? process.stdin : createReadStream(encodePath(path));
    yield* stream as AsyncIterable<Buffer>;
  } catch (e) {
    cannot('read', path)(e);
  }
}
