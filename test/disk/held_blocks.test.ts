/** Where the contents of held blocks are stored. */
import t from 'tap';
import { CHUNK_BYTES, HeldBlocks } from '../../host/disk/held_blocks.js';

t.test('many chunks share a few buffers without overlapping', (t) => {
  const CHUNKS = 130;
  const held = new HeldBlocks([], 0);
  const stretches = Array.from({ length: CHUNKS },
    (_, i) => held.put(i * CHUNK_BYTES / 4096, new Uint8Array(CHUNK_BYTES).fill(i)));
  const chunks = stretches.flat().map((s) => s.bytes);
  t.ok(chunks.every((c, i) => c.length === CHUNK_BYTES && c[0] === i && c.at(-1) === i));
  t.ok(chunks.every((c) => c.byteOffset % 4096 === 0), 'ready for direct I/O');
  const memories = new Set(chunks.map((c) => c.buffer)).size;
  t.ok(memories < 12, `${memories} buffers, each with 8 GiB of address space`);
  t.end();
});
