/**
 * Paths with any bytes survive decoding, JSON and the escapes of the mount table.
 */
import * as fc from 'fast-check';
import t from 'tap';
import { parseMountTable } from '../../host/env/os/mount_table.js';
import { decodePath, encodePath } from '../../host/env/os/path_bytes.js';

/** Valid characters, among them one whose second surrogate looks like an escaped byte. */
const characters = fc.constantFrom(' ', '\n', '\t', '\\', '\\040', ' - ', 'é', '\ufffd', '\u{10080}');
const paths = fc.array(fc.oneof(characters.map((c) => Buffer.from(c)),
  fc.integer({ min: 1, max: 255 }).map((byte) => Buffer.of(byte))))
  .map((parts) => Buffer.concat([Buffer.from('/'), ...parts]));

t.test('a mount point is read back from mountinfo byte for byte', async (t) => {
  await fc.assert(fc.property(paths, (path) => {
    const escaped = path.toString('latin1').replace(/[ \t\n\\]/g,
      (c) => `\\${c.charCodeAt(0).toString(8).padStart(3, '0')}`);
    const line = Buffer.from(`5 1 0:7 / ${escaped} rw - fuse.scoutfs /dev/data rw\n`, 'latin1');
    const dir = JSON.stringify(parseMountTable(decodePath(line))[0]?.dir);
    return encodePath(JSON.parse(dir) as string).equals(path);
  }), { seed: 1, numRuns: 2000 });
  t.pass('for 2,000 paths');
});

t.test('valid UTF-8 is ordinary text', async (t) => {
  t.equal(decodePath(Buffer.from('/mes données')), '/mes données');
  t.equal(decodePath(Buffer.of(0xc3, 0xa9, 0xe9)), 'é\udce9');
});
