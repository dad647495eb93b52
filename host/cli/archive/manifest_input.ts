/**
 * Streams the entries of a manifest of sha256sum(1) or BagIt (RFC 8493).
 *
 *   HASH  NAME      HASH *NAME      SHA256 (NAME) = HASH      \HASH  ESCAPED\nNAME
 *
 * Invariant: only blank lines and comments are skipped. Any other line is an entry, or an error.
 */
import { basename } from 'node:path';
import { BAD_INPUT, badInput } from '../../admin/input_records.js';
import { escapePath } from '../../env/os/path_bytes.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { readEntries } from './restore_input.js';

/** A second space belongs to the separator, and a third one to the name. */
const PLAIN = /^[ \t]*(?<escaped>\\)?(?<hash>[\da-f]+)(?:[ \t][ *]|[ \t](?![ *]))(?<name>.+)$/is;
const BAGIT = /^[ \t]*(?<escaped>\\)?(?<hash>[\da-f]+)(?: \*|[ \t]+)(?<name>[^ \t].*)$/is;
/** OpenSSL writes `SHA2-256(NAME)= HASH`. */
const TAGGED =
  /^[ \t]*(?<escaped>\\)?(?<tag>[\w/-]+) ?\((?<name>.+)\) ?= ?(?<hash>[\da-f]+)[ \t]*$/is;
const SKIPPED = /^(#|[ \t]*$)/;
const CR_BEFORE_HASH = /\r[\da-f]{64}/i;
const SHA256_DIGITS = 64;
const ESCAPES = new Map([['\\\\', '\\'], ['\\n', '\n'], ['\\r', '\r']]);

export interface ManifestEntry {
  path: Buffer;
  /** In lower case. */
  sha256: string;
}

/** Only the name of a manifest shows that its paths are percent-encoded. */
export const isBagIt = (manifest: string): boolean =>
  /^(tag)?manifest-sha256\.txt$/.test(basename(manifest));

/** @param line with one character per byte @throws BAD_INPUT */
function parseLine(line: string, lineNumber: number, isBag: boolean): ManifestEntry {
  const refuse = (why: string): never => { throw badInput(`line ${lineNumber} ${why}`); };
  const { escaped, tag, hash = '', name = '' } =
    ((isBag ? BAGIT : PLAIN).exec(line) ?? TAGGED.exec(line))?.groups
      ?? refuse('is not a checksum and a name');

  if (CR_BEFORE_HASH.test(name)) refuse('ends with CR, not with LF or CRLF');
  if (tag !== undefined && !/^SHA(2?-)?256$/i.test(tag)) refuse('is for another algorithm');
  if (hash.length !== SHA256_DIGITS) {
    refuse(`has a checksum of ${hash.length} digits, not ${SHA256_DIGITS}`);
  }

  let path = name;
  if (escaped !== undefined) {
    path = name.replace(/\\.?/gs, (text) => ESCAPES.get(text) ?? refuse('has an invalid escape'));
  } else if (isBag) {
    path = name.replace(/%(0A|0D|25)/gi, decodeURIComponent);
  }
  return { path: Buffer.from(path, 'latin1'), sha256: hash.toLowerCase() };
}

/** @param manifest `-` is standard input @throws at an invalid line, or if there is no entry */
export async function* readManifest(manifest: string): AsyncGenerator<ManifestEntry, void> {
  const isBag = isBagIt(manifest);
  let lineNumber = 0;
  let isEmpty = true;
  try {
    for await (const bytes of readEntries(manifest)) {
      // A line of BagIt can also end with CR alone.
      const text = bytes.toString('latin1');
      for (const line of isBag ? text.split('\r') : [text]) {
        lineNumber++;
        if (SKIPPED.test(line)) continue;
        isEmpty = false;
        yield parseLine(line, lineNumber, isBag);
      }
    }
    if (isEmpty) throw badInput('it lists no file');
  } catch (e) {
    const { code, message } = asScoutfsError(e);
    if (code !== BAD_INPUT) throw e;
    throw errnoError('EINVAL', `${escapePath(manifest)} is not a SHA-256 manifest: ${message}; `
      + 'give the output of sha256sum, or the manifest-sha256.txt of a bag');
  }
}
