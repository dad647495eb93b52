/**
 * Reads through a read-write descriptor into a shared mapping, as h5py and numpy can. The kernel
 * pins the mapping's pages, and another mount makes the daemon drop them.
 */
import { execFile } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import t from 'tap';
import { ClusterMounts } from '../lib/clustermounts.js';
import { skipWithout, skipWithoutFuse } from '../lib/mounted.js';
import { until } from '../lib/until.js';

const MIB = 1 << 20;
const PAGE = 4096;
const SOURCE_OFF = 700;
const MAPPING_OFF = 3 * PAGE;
const BUFFER_OFF = 100;
const LENGTH = 3 * MIB + 11;
const PRIVATE_BYTES = 5000;
const skip = skipWithoutFuse() || skipWithout('python3') ||
  (process.getuid?.() !== 0 && 'needs root');

/** Arguments: the call, the source and the mapped file. A vector has private memory within it. */
const READER = `import mmap, os, sys
call, source, target = sys.argv[1:]
fd = os.open(source, os.O_RDWR)
with open(target, 'r+b') as out:
    pages = mmap.mmap(out.fileno(), 0, offset=${MAPPING_OFF})
view = memoryview(pages)[${BUFFER_OFF}:][:${LENGTH}]
private = bytearray(${PRIVATE_BYTES})
vector = [view[:${MIB}], private, view[${MIB + PRIVATE_BYTES}:]]
if call != 'preadv': os.lseek(fd, ${SOURCE_OFF}, os.SEEK_SET)
if call == 'read': done = open(fd, 'rb', buffering=0).readinto(view)
if call == 'readv': done = os.readv(fd, vector)
if call == 'preadv': done = os.preadv(fd, vector, ${SOURCE_OFF})
assert done == ${LENGTH}
if call != 'read': view[${MIB}:${MIB + PRIVATE_BYTES}] = private`;

function wrongPages(found: Buffer, right: Buffer): number {
  let wrong = 0;
  for (let at = 0; at < Math.max(found.length, right.length); at += PAGE) {
    if (!found.subarray(at, at + PAGE).equals(right.subarray(at, at + PAGE))) wrong += 1;
  }
  return wrong;
}

void t.test('a read into a mapping survives a stat on another mount', { skip }, async (t) => {
  const cluster = await ClusterMounts.start('mapped-buffers', { members: 1, clients: 1 });
  t.teardown(() => cluster.end());
  const [a, b] = [cluster.node(0), cluster.node(1)];
  const source = randomBytes(4 * MIB);
  await fs.promises.writeFile(b.p('source'), source);
  const version = ['-V', (await b.must('stat', '-s', 'data_version', b.p('source'))).trim()];

  // The reader waits at the released MiB, with its buffer pinned.
  for (const [call, releasedMib] of [['read', 2], ['readv', 1], ['preadv', 0]] as const) {
    const range = [...version, '-o', `${releasedMib}M`, '-l', '1M'];
    const copy = join(cluster.dir, 'copy');
    fs.writeFileSync(copy, source.subarray(releasedMib * MIB));
    await b.must('release', '--force', ...range, b.p('source'));

    const right = randomBytes(4 * MIB);
    await fs.promises.writeFile(b.p(call), right);
    source.copy(right, MAPPING_OFF + BUFFER_OFF, SOURCE_OFF, SOURCE_OFF + LENGTH);

    const reading = promisify(execFile)('python3', ['-c', READER, call, b.p('source'), b.p(call)]);
    await until(async () =>
      await b.must('data-waiting', '-I', '0', '-B', '0', '-p', b.mnt) !== '', 'the reader waits');
    await fs.promises.stat(a.p(call));
    await b.must('stage', ...range, copy, b.p('source'));
    await reading;

    for (const node of [b, a]) {
      t.equal(wrongPages(await fs.promises.readFile(node.p(call)), right), 0, call);
    }
  }
});
