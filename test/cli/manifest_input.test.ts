/**
 * Manifests are read as people save them. A line that is not understood is an error.
 */
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { readManifest } from '../../host/cli/archive/manifest_input.js';
import { tempDir } from '../lib/shared.js';

const SHA = '0123456789abcdef'.repeat(4);
const BAG = 'manifest-sha256.txt';
const { dir, remove } = tempDir('manifest');
t.teardown(remove);

/** Text and names have one character per byte. */
async function namesIn(text: string | Buffer, file = 'SHA256SUMS'): Promise<string[]> {
  writeFileSync(join(dir, file), text, 'latin1');
  const entries = await Array.fromAsync(readManifest(join(dir, file)));
  return entries.map(({ path, sha256 }) => (sha256 === SHA ? path.toString('latin1') : sha256));
}

void t.test('the forms of sha256sum', async (t) => {
  const forms: [text: string | Buffer, names: string[]][] = [
    [`${SHA}  a b\n${SHA} *b\n${SHA} c\n${SHA}\td`, ['a b', 'b', 'c', 'd']],
    [`\xef\xbb\xbf${SHA.toUpperCase()}  a\r\n\r\n# note\r\n  ${SHA}  b\r\n`, ['a', 'b']],
    [`${SHA}   a \n${SHA}  *b\n${SHA}  \xff\xa0\x85\n`, [' a ', '*b', '\xff\xa0\x85']],
    [`\\${SHA}  a\\nb\\\\n\\r\n${SHA}  c\\n%0A\n`, ['a\nb\\n\r', 'c\\n%0A']],
    [`SHA256 (a) = b) = ${SHA}\n\\SHA256 (c\\n) = ${SHA}\nSHA2-256(d)= ${SHA}\n`, ['a) = b', 'c\n', 'd']],
    [`${SHA}  a\n\\b\0${SHA}  c\0`, ['a\n\\b', 'c']],
    [Buffer.from(`\ufeff${SHA}  é\r\n`, 'utf16le'), ['\xc3\xa9']],
  ];
  for (const [text, names] of forms) t.strictSame(await namesIn(text), names);
});

void t.test('the forms of BagIt', async (t) => {
  const text = `${SHA} data/a%0Ab%0d\r${SHA} \t data/%250A%20%\r\n${SHA} *data/c\\n\r`;
  t.strictSame(await namesIn(text, BAG), ['data/a\nb\r', 'data/%0A%20%', 'data/c\\n']);
});

void t.test('what is not a whole manifest is refused', async (t) => {
  const refusals: [line: string, RegExp][] = [
    [`${SHA.slice(32)}  b`, /line 2 has a checksum of 32 digits/],
    [`${SHA}${SHA}  b`, /line 2 has a checksum of 128 digits/],
    [`SHA3-256 (b) = ${SHA}`, /line 2 is for another algorithm/],
    [`\\${SHA}  b\\t`, /line 2 has an invalid escape/],
    [`\\${SHA}  b\\`, /line 2 has an invalid escape/],
    [SHA, /line 2 is not a checksum and a name/],
    [`${SHA}  `, /line 2 is not a checksum and a name/],
    ['sha256sum: b: Permission denied', /line 2 is not a checksum and a name/],
  ];
  for (const [line, error] of refusals) {
    for (const file of [undefined, BAG]) await t.rejects(namesIn(`${SHA}  a\n${line}\n`, file), error);
  }
  await t.rejects(namesIn(`${SHA}  a\r${SHA}  b\r`), /line 1 ends with CR/);
  for (const text of ['', '\n# note\n']) await t.rejects(namesIn(text), /it lists no file/);
});
