/**
 * Programs that write through mmap and never call msync(2), on a volume without an archive agent.
 * Every store that does not raise SIGBUS reaches the file.
 */
import { execFile } from 'node:child_process';
import * as fs from 'node:fs';
import { promisify } from 'node:util';
import t from 'tap';
import { chargeName } from '../../host/archiver/state/quota_accounts.js';
import { ClusterMounts } from '../lib/clustermounts.js';
import { commit, skipWithout, skipWithoutFuse } from '../lib/mounted.js';
import * as c from '../lib/syscalls.js';
import { until } from '../lib/until.js';

const MIB = 1 << 20;
const DEVICE_MIB = 32;
const TIMEOUT_MS = 600_000;
const skip = skipWithoutFuse() || skipWithout('python3') || skipWithout('chattr');
t.setTimeout(TIMEOUT_MS);

/** `store` writes one page after another, and prints how far it has got. */
const PRELUDE = `import mmap, os, resource, subprocess
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
def mapping(path, size):
    with open(path, 'a+b') as file:
        file.truncate(size)
        return mmap.mmap(file.fileno(), 0)
def store(pages, start, end):
    for at in range(start, end, mmap.PAGESIZE):
        pages[at:at + mmap.PAGESIZE] = b'x' * mmap.PAGESIZE
        os.write(1, b'%d\\n' % (at + mmap.PAGESIZE))
def prepared(command):
    return subprocess.Popen('read _; ' + command, shell=True, stdin=subprocess.PIPE,
                            stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL).communicate
def shell(command):
    prepared(command)()
`;

interface Ended { signal?: string; stdout: string }

/** @returns how the script has ended, and the end of the last page that it has stored into */
async function python(script: string): Promise<{ ended: string; storedBytes: number }> {
  const { signal = 'ok', stdout }: Ended =
    await promisify(execFile)('python3', ['-c', PRELUDE + script])
      .catch((e: unknown) => e as Ended);
  return { ended: signal, storedBytes: Number(stdout.trim().split('\n').at(-1)) };
}

async function keptBytes(path: string): Promise<number> {
  const bytes = await fs.promises.readFile(path);
  return bytes.reduce((sum, byte) => sum + Math.sign(byte), 0);
}

void t.test('writes through mmap', { skip, timeout: TIMEOUT_MS }, async (t) => {
  const cluster = await ClusterMounts.start('mapped-writes',
    { members: 1, clients: 1, dataBytes: DEVICE_MIB * MIB });
  t.teardown(() => cluster.end());
  const [a, b] = [cluster.node(0), cluster.node(1)];
  const file = a.p('file');

  /** The other mount sees only what has been written back. */
  const check = async (what: string, script: string, ended: string): Promise<number> => {
    const result = await python(script);
    t.strictSame([result.ended, await keptBytes(b.p('file')), a.show('dropped_pages')],
      [ended, result.storedBytes, ''], what);
    for (const path of [file, a.p('other')]) await fs.promises.rm(path, { force: true });
    return result.storedBytes;
  };
  const fill = (sizeMib: number): string =>
    `pages = mapping('${file}', ${sizeMib * MIB}); store(pages, 0, len(pages))\n`;

  const storedBytes = await check('a file that cannot fit', fill(2 * DEVICE_MIB), 'SIGBUS');
  t.ok(storedBytes >= 12 * MIB, `it has got most of the space: ${storedBytes} bytes`);

  for (const [name, node] of [['this', a], ['another', b]] as const) {
    for (const command of ['cat /dev/zero >', `fallocate -l ${DEVICE_MIB}M`]) {
      // A later child would close its copy of the descriptor, which writes the pages back.
      await check(`${command} fills the device through ${name} mount`,
        `other = prepared('${command} ${node.p('other')}')\n${fill(1)}other()`, 'ok');
    }
  }

  await check('the space of a file that has just been deleted',
    `shell('cat /dev/zero > ${a.p('other')}'); os.unlink('${a.p('other')}')\n${fill(1)}`, 'ok');

  await check('holes that were cached before the open', `
shell('truncate -s 64K ${file}; cat ${file}; cat /dev/zero > ${a.p('other')}')
os.write(1, b'0\\n')
store(mapping('${file}', 65536), 0, 65536)`, 'SIGBUS');

  // The total is set by hand, so that no agent has to count.
  c.ok(c.setxattr(a.mnt, chargeName({ kind: 'user', id: 4001n }), String(2 * MIB)));
  commit(a.mnt);
  await a.must('quota', 'set', '-p', a.mnt, '--user', '4001', '--bytes', '1M');
  fs.writeFileSync(a.p('probe'), '');
  fs.chownSync(a.p('probe'), 4001, 0);
  const probe = c.ok(c.open(a.p('probe'), c.O.WRONLY));
  await until(() => c.pwrite(probe, 'a', 0) === 'EDQUOT', 'the limit');
  c.close(probe);

  const beforeLimit = await check('a quota is reached while pages are dirty', `
pages = mapping('${file}', 64 << 20)
store(pages, 0, 65536)
os.chown('${file}', 4001, 0)
store(pages, 65536, len(pages))`, 'SIGBUS');
  t.ok(beforeLimit <= 4 * MIB, `the quota has stopped the writer: ${beforeLimit} bytes`);

  const { ended } = await python(`
pages = mapping('${file}', 1 << 20)
store(pages, 0, 4096)
os.chown('${file}', 4001, 0)
pages.flush()
with open('${file}', 'rb') as reader: reader.read()
store(pages, 1 << 19, 1 << 20)
try: pages.flush()
except OSError as e: os.kill(os.getpid(), 15 if e.errno == 122 else 9)`);
  t.strictSame([ended, await keptBytes(b.p('file'))], ['SIGTERM', 4096],
    'pages that a reader has cached over quota get no blocks, and msync fails with EDQUOT');
  fs.rmSync(file);

  await t.test('the loss through a mapping that is older than retention is reported', async (t) => {
    const findings = async (): Promise<unknown[]> => {
      const { out } = await a.scoutfs('doctor', '--json', a.mnt);
      return (JSON.parse(out) as { findings: { check: string }[] }).findings
        .filter(({ check }) => check === 'dropped pages');
    };
    await python(`pages = mapping('${file}', 65536); shell('chattr +i ${file}')
store(pages, 0, 65536); pages.close(); shell('chattr -i ${file}')`);
    t.equal(await keptBytes(file), 0, 'no reader gets cached pages that the file lacks');
    t.match(a.show('debug/metrics'), /dropped_pages_total\D*[1-9]/);

    fs.renameSync(file, a.p('result'));
    const { ino } = fs.statSync(a.p('result'));
    t.match(a.logText(), `data written to inode ${ino} through mmap is lost`);
    t.match(await findings(), [{ level: 'warning', text: `${a.p('result')} lacks` }]);

    fs.writeFileSync(a.p('result'), 'new');
    t.strictSame(await findings(), [], 'the finding ends when the file is written again');
  });
});
