/**
 * The kernel marks memory for which huge pages were requested.
 */
import t from 'tap';
import * as fs from 'node:fs';
import { alignedMemory } from '../../host/env/device.js';
import { preferLargePages } from '../../host/env/os/large_pages.js';

const SIZE_BYTES = 8 << 20;
const skip = fs.existsSync('/sys/kernel/mm/transparent_hugepage') ? false
  : 'this kernel has no transparent large pages';

function marked(): number {
  return fs.readFileSync('/proc/self/smaps', 'utf8').split('\n')
    .filter((line) => line.startsWith('VmFlags:') && line.split(' ').includes('hg')).length;
}

t.test('huge pages are requested', { skip }, (t) => {
  const before = marked();
  const memory = alignedMemory(SIZE_BYTES);
  t.equal(marked(), before);
  preferLargePages(memory);
  t.equal(marked(), before + 1);
  t.ok(memory.every((byte) => byte === 0), 'and it can be used');
  t.end();
});
