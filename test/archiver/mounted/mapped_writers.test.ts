/**
 * Programs that write through mmap and never call msync(2), as numpy does. They wait for the
 * agent to make room. If there can be none, they get SIGBUS.
 */
import { execFile } from 'node:child_process';
import { createHash } from 'node:crypto';
import * as fs from 'node:fs';
import { basename, join } from 'node:path';
import { promisify } from 'node:util';
import t from 'tap';
import { openMountedVolume } from '../../../host/archiver/volume/mounted_volume.js';
import { AGENTS_FILE, PROMISE } from '../../../host/observe/archive/space_protocol.js';
import { ClusterMounts } from '../../lib/clustermounts.js';
import { skipWithout, skipWithoutFuse } from '../../lib/mounted.js';
import { until } from '../../lib/until.js';
import { TIMEOUT_MS } from '../safety_rig.js';

const MIB = 1 << 20;
const BLOCK = 4096;
const DEVICE_MIB = 32;
const options = { skip: skipWithoutFuse() || skipWithout('python3'), timeout: TIMEOUT_MS };
t.setTimeout(TIMEOUT_MS);

const run = promisify(execFile);

/** Arguments: the size in MiB, and the files. The contents follow from each name. */
const WRITER = `import hashlib, mmap, os, resource, sys
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
for path in sys.argv[2:]:
    data = hashlib.shake_128(os.path.basename(path).encode()).digest(int(sys.argv[1]) << 20)
    with open(path, 'w+b') as out:
        out.truncate(len(data))
        pages = mmap.mmap(out.fileno(), 0)
    pages.write(data)
    pages.close()`;

/** Reads a sparse file through a writable mapping, and writes to one page of each MiB. */
const SPARSE = `import mmap, os, sys
with open(sys.argv[1], 'w+b') as out:
    out.truncate(int(sys.argv[2]) << 20)
    pages = mmap.mmap(out.fileno(), 0)
for at in range(0, len(pages), 1 << 20):
    assert pages[at:at + (1 << 20)] == bytes(1 << 20)
    pages[at] = 1
pages.flush()`;

/** Reads a sparse file through a writable mapping, and writes nothing. */
const READ_HOLES = `import mmap, sys
with open(sys.argv[1], 'w+b') as out:
    out.truncate(int(sys.argv[2]) << 20)
    pages = mmap.mmap(out.fileno(), 0)
assert pages[:] == bytes(len(pages))`;

/**
 * Arguments: a new file, and a source. A read-write descriptor bypasses the page cache, so the
 * kernel pins the pages of the mapping that it reads into.
 */
const READ_INTO = `import mmap, os, sys
source = os.open(sys.argv[2], os.O_RDWR)
with open(sys.argv[1], 'w+b') as out:
    out.truncate(os.fstat(source).st_size)
    pages = memoryview(mmap.mmap(out.fileno(), 0))
assert os.readv(source, [pages]) == len(pages)`;

async function write(sizeMib: number, ...paths: string[]): Promise<void> {
  await run('python3', ['-c', WRITER, String(sizeMib), ...paths]);
}

/** The pages that differ from what `write` has written. */
async function wrongPages(sizeMib: number, path: string): Promise<string[]> {
  const right = createHash('shake128', { outputLength: sizeMib * MIB }).update(basename(path))
    .digest();
  const found = await fs.promises.readFile(path);

  const wrong: string[] = [];
  for (let at = 0; at < Math.max(right.length, found.length); at += BLOCK) {
    const page = found.subarray(at, at + BLOCK);
    if (page.equals(right.subarray(at, at + BLOCK))) continue;
    wrong.push(`${basename(path)} at ${at}: ${page.some(Boolean) ? 'other data' : 'zeros'}`);
  }
  return wrong;
}

function readRequests(metrics: string): number {
  const all =
    JSON.parse(metrics) as { scoutfs_operation_duration_seconds: { read: { buckets: number[] } } };
  return all.scoutfs_operation_duration_seconds.read.buckets.reduce((a, b) => a + b, 0);
}

async function hasPromise(mnt: string): Promise<boolean> {
  await using volume = await openMountedVolume(mnt);
  await using file = await volume.openPath(AGENTS_FILE);
  return (await file?.hiddenXattrNames())?.some((name) => name.startsWith(PROMISE)) === true;
}

void t.test('writers on two mounts wait for the agent', options, async (t) => {
  const cluster = await ClusterMounts.start('mapped-writers',
    { members: 1, clients: 1, dataBytes: DEVICE_MIB * MIB });
  const [a, b] = [cluster.node(0), cluster.node(1)];
  const policy = join(cluster.dir, 'policy');
  fs.writeFileSync(policy, `targets: {near: {folder: ${join(cluster.dir, 'near')}}}\n`);
  await a.must('archive', 'init', '-p', a.mnt, policy);

  let agent = a.start(['archive', 'run', '-p', a.mnt]);
  t.teardown(async () => {
    agent.child.kill('SIGKILL');
    await cluster.end();
  });
  await until(() => hasPromise(a.mnt), "the agent's promise");

  fs.mkdirSync(b.p('source'));
  await write(DEVICE_MIB / 4, b.p('source/pinned'));
  await run('python3', ['-c', READ_INTO, b.p('pinned'), b.p('source/pinned')]);
  t.strictSame(await wrongPages(DEVICE_MIB / 4, b.p('pinned')), [], 'direct I/O into a mapping');
  await fs.promises.rm(b.p('source'), { recursive: true });

  // Each is several times the reserve, and together they are three times the device.
  const names = [a, b].map(({ nr }) => Array.from({ length: 6 }, (_, i) => `${nr}.${i}`));
  await Promise.all([a, b].map((node) =>
    write(DEVICE_MIB / 4, ...(names[node.nr] ?? []).map((name) => node.p(name)))));

  await run('python3', ['-c', SPARSE, b.p('sparse'), String(2 * DEVICE_MIB)]);
  t.ok(fs.statSync(b.p('sparse')).blocks * 512 <= DEVICE_MIB * MIB / 4,
    'holes that were only read take no space');

  const ended = await write(2 * DEVICE_MIB, b.p('too large')).catch((e: unknown) => e);
  t.match(ended, { signal: 'SIGBUS' }, 'a file that cannot fit ends its writer');
  await fs.promises.rm(b.p('too large'));
  t.strictSame([a, b].map((node) => node.show('dropped_pages')), ['', '']);

  agent.child.kill('SIGTERM');
  t.equal(await agent.ended, 0, agent.err);
  await cluster.umountAll();
  await a.mount();
  agent = a.start(['archive', 'run', '-p', a.mnt]);

  for (const name of names.flat()) {
    t.strictSame(await wrongPages(DEVICE_MIB / 4, a.p(name)), [], `${name} reads back`);
  }

  const sparse = Buffer.alloc(2 * DEVICE_MIB * MIB);
  for (let at = 0; at < sparse.length; at += MIB) sparse[at] = 1;
  t.ok((await fs.promises.readFile(a.p('sparse'))).equals(sparse), 'also of the sparse file');
});

void t.test('a reader of holes advances if one readahead would use the share', options,
  async (t) => {
    // The share is 1 MiB here.
    const cluster =
      await ClusterMounts.start('mapped-reader', { members: 1, dataBytes: 128 * MIB });
    const node = cluster.node(0);
    const policy = join(cluster.dir, 'policy');
    fs.writeFileSync(policy, `targets: {near: {folder: ${join(cluster.dir, 'near')}}}\n`);
    await node.must('archive', 'init', '-p', node.mnt, policy);

    const agent = node.start(['archive', 'run', '-p', node.mnt]);
    t.teardown(async () => {
      agent.child.kill('SIGKILL');
      await cluster.end();
    });
    await until(() => hasPromise(node.mnt), "the agent's promise");

    const before = readRequests(node.show('debug/metrics'));
    await run('python3', ['-c', READ_HOLES, node.p('sparse'), '2']);

    const readsPerPage = (readRequests(node.show('debug/metrics')) - before) / (2 * MIB / BLOCK);
    t.ok(readsPerPage < 2, `${readsPerPage} READ requests per page`);
  });
