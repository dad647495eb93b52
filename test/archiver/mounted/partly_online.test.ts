/**
 * A file that `recall: range` has left partly online is an ordinary file: it is cached and can be
 * mapped, and a process waits only for its own data.
 */
import { execFile, spawn } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import t from 'tap';
import { Background } from '../../lib/background.js';
import { ClusterMounts } from '../../lib/clustermounts.js';
import { skipUnlessNightly, skipWithout, skipWithoutFuse } from '../../lib/mounted.js';
import { until } from '../../lib/until.js';
import { SafetyRig, TIMEOUT_MS } from '../safety_rig.js';

const MIB = 1 << 20;
const DATA = randomBytes(48 * MIB);
const READS_MAX = 500;
const skip = skipWithoutFuse() || skipWithout('python3');
t.setTimeout(TIMEOUT_MS);

const run = promisify(execFile);

/** Arguments: a file, an offset and a length. Prints those bytes from a private mapping. */
const MAP = `import mmap, os, sys
pages = mmap.mmap(os.open(sys.argv[1], os.O_RDONLY), 0, mmap.MAP_PRIVATE, mmap.PROT_READ)
at = int(sys.argv[2])
sys.stdout.buffer.write(pages[at:at + int(sys.argv[3])])`;

/** Python handles SIGINT, so the signal is not fatal. */
const READ = `import os, signal, sys
signal.signal(signal.SIGINT, signal.default_int_handler)
try: os.pread(os.open(sys.argv[1], os.O_RDONLY), int(sys.argv[3]), int(sys.argv[2]))
except KeyboardInterrupt: print('interrupted')`;

/**
 * Keeps 70 scattered pages in use, which is more ranges than a mount records, and starts a thread
 * for each of many offline pages between two of them.
 */
const SERVER = `import ctypes as c, mmap, os, signal, sys, threading, time
MIB, SIZE = 1 << 20, c.c_size_t(5 << 30)
libc = c.CDLL(None)
libc.mmap.restype = c.c_void_p
fd = os.open(sys.argv[1], os.O_RDONLY)
base = libc.mmap(None, SIZE, mmap.PROT_READ, mmap.MAP_SHARED, fd, c.c_long(0))
libc.madvise(c.c_void_p(base), SIZE, mmap.MADV_RANDOM)
right = open(sys.argv[2], 'rb').read()
def query(at):
    got = c.create_string_buffer(8)
    c.memmove(got, base + at, 8)
    if got.raw != right[at:at + 8].ljust(8, b'\\0'): os._exit(3)
def hot():
    while True:
        for mib in [0, 23, *range(64, 69 * 64, 64)]: query(mib * MIB)
        time.sleep(0.05)
threading.Thread(target=hot, daemon=True).start()
for i in range(1500):
    threading.Thread(target=query, args=(8 * MIB + i * 4096,)).start()
    time.sleep(0.02)
os.kill(int(sys.argv[3]), signal.SIGCONT)`;

async function output(program: string, ...args: (string | number)[]): Promise<Buffer> {
  const { stdout } =
    await run(program, args.map(String), { encoding: 'buffer', maxBuffer: DATA.length });
  return stdout;
}

void t.test('a partly online file', { skip, timeout: TIMEOUT_MS }, async (t) => {
  const rig = await SafetyRig.start(t, ['near'], 'after: 0s\nrecall: range');
  const [file, small] = [rig.file('large'), rig.file('small')];
  fs.writeFileSync(file, DATA);
  fs.writeFileSync(small, 'one page');
  rig.mustArchive('run', '--once');

  const release = (): string => rig.must('archive', 'release', file, small);
  const readsOf = async (expected: Buffer, ...argv: Parameters<typeof output>): Promise<number> => {
    const before = rig.counters().requests['READ'] ?? 0;
    t.ok((await output(...argv)).equals(expected), `${argv[0]} gets its bytes`);
    return (rig.counters().requests['READ'] ?? 0) - before;
  };

  await rig.withAgent(async () => {
    release();
    const catReads = await readsOf(DATA, 'cat', file);
    t.ok(catReads >= DATA.length / MIB && catReads <= READS_MAX,
      `cat of 48 MiB takes ${catReads} READs`);

    // A mapping's readahead begins with half a window.
    release();
    const mapReads = await readsOf(DATA, 'python3', '-c', MAP, file, 0, DATA.length);
    t.ok(mapReads <= 2 * READS_MAX, `a mapping takes ${mapReads} READs`);

    release();
    await output('head', '-c', 1, file);
  });

  const online = 4096 * Number(rig.must('stat', '-s', 'online_blocks', file));
  t.ok(online > 0 && online <= 16 * MIB, 'one part is online');
  const head = DATA.subarray(0, online);
  await readsOf(head, 'head', '-c', online, file);
  const again = await readsOf(head, 'dd', `if=${file}`, 'bs=4K', `count=${online / 4096}`);
  t.ok(again <= 4, `that part is cached, and needs no agent: ${again} READs`);

  const waiters = (): number =>
    fs.readFileSync(join(rig.control, 'waiting_threads'), 'utf8').split('\n').length - 2;
  const waiting = async (script: string, ...args: (string | number)[]): Promise<Background> => {
    await until(() => waiters() === 0, 'the end of earlier waits');
    const started = new Background(spawn('python3', ['-c', script, ...args.map(String)]));
    t.teardown(() => { started.child.kill('SIGKILL'); });
    await until(() => waiters() === 1, 'a wait for offline data');
    return started;
  };

  const mapper = await waiting(MAP, file, online, 1);
  t.ok((await output('python3', '-c', MAP, file, online - 10, 10)).equals(head.subarray(-10)),
    'a waiting page fault does not block the mapping of the page before it');
  mapper.child.kill('SIGTERM');
  await mapper.ended;
  t.equal(mapper.child.signalCode, 'SIGTERM', 'the waiting process can be killed');

  for (const args of [[file, 40 * MIB, MIB], [small, 0, 100]]) {
    const reader = await waiting(READ, ...args);
    reader.child.kill('SIGINT');
    await reader.ended;
    t.equal(reader.out, 'interrupted\n', `a handled signal ends a read of ${args[2]} bytes`);
  }
});

void t.test('page faults get no SIGBUS while another mount takes the lock',
  { skip: skipUnlessNightly() || skip, timeout: TIMEOUT_MS }, async (t) => {
    const cluster = await ClusterMounts.start('partly-online', { members: 1, clients: 1 });
    const [a, b] = [cluster.node(0), cluster.node(1)];
    const [policy, source] = [join(cluster.dir, 'policy'), join(cluster.dir, 'source')];
    fs.writeFileSync(policy,
      `targets: {near: {folder: ${join(cluster.dir, 'near')}}}\nrecall: range\n`);
    await a.must('archive', 'init', '-p', a.mnt, policy);

    fs.writeFileSync(a.p('log'), '');
    for (const path of [source, a.p('index')]) fs.writeFileSync(path, DATA.subarray(0, 24 * MIB));
    fs.truncateSync(a.p('index'), 5 * 1024 * MIB);
    for (const verb of ['copy', 'release']) await a.must('archive', verb, a.p('index'));

    const agent = a.start(['archive', 'run', '-p', a.mnt]);
    const appender = spawn('bash', ['-c', 'while sleep 0.3; do echo >>"$0"; done', b.p('log')]);
    t.teardown(async () => {
      for (const child of [agent.child, appender]) child.kill('SIGKILL');
      await cluster.end();
    });
    for (const mib of [0, 23]) await output('python3', '-c', MAP, a.p('index'), mib * MIB, 1);

    agent.child.kill('SIGSTOP');
    await t.resolves(output('python3', '-c', SERVER, a.p('index'), source, agent.child.pid ?? NaN));
  });
