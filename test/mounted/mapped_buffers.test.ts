/**
 * Reads through a read-write descriptor into a shared mapping, as h5py and numpy can. The kernel
 * pins the mapping's pages, and the daemon or the kernel drops them.
 */
import { execFile } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import * as fs from 'node:fs';
import { basename, join } from 'node:path';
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

const MAPPER = `import mmap, sys
with open(sys.argv[1], 'r+b') as file: mmap.mmap(file.fileno(), 0)`;

/** Reads into private memory, while the name of another mapping looks like a line of `maps`. */
const ODD_NAME_READER = `import ctypes, mmap, os, sys
source, other = sys.argv[1:]
buffer = mmap.mmap(-1, ${PAGE})
start = ctypes.addressof(ctypes.c_char.from_buffer(buffer))
stat = os.stat(other)
named = os.memfd_create('\\r%x-%x rw-s 0 %x:%x %d '
    % (start, start + ${PAGE}, os.major(stat.st_dev), os.minor(stat.st_dev), stat.st_ino))
os.ftruncate(named, ${PAGE})
pages = mmap.mmap(named, 0)
with open(source, 'r+b') as file:
    # Writeback makes the daemon inspect the read.
    dirty = mmap.mmap(file.fileno(), 0)
    dirty[0] = dirty[0]
    dirty.flush()
    os.readv(file.fileno(), [buffer])`;

/** Through a read-write descriptor, sendfile fills the page cache as a page fault does. */
const SENDER = `import os, signal, sys
def interrupted(*_):
    print('interrupted')
    sys.exit()
source, sink = os.open(sys.argv[1], os.O_RDWR), os.memfd_create('sink')
signal.signal(signal.SIGUSR1, interrupted)
os.sendfile(sink, source, 0, ${PAGE})`;

const python = (...args: string[]) => promisify(execFile)('python3', ['-c', ...args]);

function wrongPages(found: Buffer, right: Buffer): number {
  let wrong = 0;
  for (let at = 0; at < Math.max(found.length, right.length); at += PAGE) {
    if (!found.subarray(at, at + PAGE).equals(right.subarray(at, at + PAGE))) wrong += 1;
  }
  return wrong;
}

void t.test('reads into a mapping', { skip }, async (t) => {
  const cluster = await ClusterMounts.start('mapped-buffers', { members: 1, clients: 1 });
  t.teardown(() => cluster.end());
  const [a, b] = [cluster.node(0), cluster.node(1)];
  const source = randomBytes(4 * MIB);
  await fs.promises.writeFile(b.p('source'), source);

  const waits = async (): Promise<boolean> =>
    await b.must('data-waiting', '-I', '0', '-B', '0', '-p', b.mnt) !== '';

  /** @returns a function that stages the range again */
  async function release(path: string, data: Buffer, offsetMib: number, lenMib: number):
  Promise<() => Promise<unknown>> {
    const version = (await b.must('stat', '-s', 'data_version', path)).trim();
    const range = ['-V', version, '-o', `${offsetMib}M`, '-l', `${lenMib}M`];
    const copy = join(cluster.dir, basename(path));
    fs.writeFileSync(copy, data.subarray(offsetMib * MIB));

    await b.must('release', '--force', ...range, path);
    return () => b.must('stage', ...range, copy, path);
  }

  /** The reader waits at the released MiB, with its buffer pinned. `drop` runs then. */
  async function check(name: string, call: string, releasedMib: number,
    drop: (stageSource: () => Promise<unknown>, old: Buffer) => Promise<unknown>): Promise<void> {
    const stageSource = await release(b.p('source'), source, releasedMib, 1);
    const old = randomBytes(4 * MIB);
    await fs.promises.writeFile(b.p(name), old);
    const right = Buffer.from(old);
    source.copy(right, MAPPING_OFF + BUFFER_OFF, SOURCE_OFF, SOURCE_OFF + LENGTH);

    const reading = python(READER, call, b.p('source'), b.p(name));
    await until(waits, 'the reader waits');
    await drop(stageSource, old);
    await reading;

    for (const node of [b, a]) {
      t.equal(wrongPages(await fs.promises.readFile(node.p(name)), right), 0, name);
    }
  }

  for (const [call, releasedMib] of [['read', 2], ['readv', 1], ['preadv', 0]] as const) {
    await check(call, call, releasedMib,
      (stageSource) => fs.promises.stat(a.p(call)).then(stageSource));
  }

  await check('mapped again', 'read', 1,
    (stageSource) => python(MAPPER, b.p('mapped again')).then(stageSource));

  await fs.promises.writeFile(b.p('other'), 'unchanged');
  const other = await fs.promises.open(b.p('other'), 'r+');
  await python(ODD_NAME_READER, b.p('source'), b.p('other')).finally(() => other.close());
  t.equal(await fs.promises.readFile(b.p('other'), 'latin1'), 'unchanged', 'a path is no mapping');

  // Staging fails if the read has changed the released file.
  await check('released', 'read', 0, async (stageSource, old) => {
    await fs.promises.stat(a.p('released'));
    const stageMapped = await release(b.p('released'), old, 0, 4);
    await stageSource();
    await until(waits, 'the reader waits for the mapped file');
    await stageMapped();
  });

  await release(b.p('source'), source, 0, 4);
  const sending = python(SENDER, b.p('source'));
  await until(waits, 'sendfile waits');
  sending.child.kill('SIGUSR1');
  await until(async () => !await waits(), 'the signal has ended the wait');
  t.equal((await sending).stdout, 'interrupted\n', 'sendfile is no page fault');
});
