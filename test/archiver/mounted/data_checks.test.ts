/**
 * Real programs use archived files whose data device is corrupt, and no agent runs. They get the
 * archived bytes or an error, the other units stay readable, and `resolve` ends the errors at once.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { stageByReading } from '../../../host/archiver.js';
import { flipBit } from '../../lib/image_faults.js';
import { skipWithout, skipWithoutFuse } from '../../lib/mounted.js';
import { SafetyRig, TIMEOUT_MS } from '../safety_rig.js';

const OPTIONS = { skip: skipWithoutFuse() || skipWithout('python3'), timeout: TIMEOUT_MS };
t.setTimeout(TIMEOUT_MS);

const MIB = 1 << 20;
/** The start of each unit. The last one of a dense file is short. */
const LAYOUTS = { dense: [0, 4 * MIB, 8 * MIB], sparse: [0, 2048 * MIB, 4096 * MIB] };
const UNIT_DATA_BYTES = 100_000;

/** Prints a letter for each way to read each offset: right, wrong, or the error. */
const READ = `import errno, mmap, os, signal, sys
name, *offsets = sys.argv[1:]
def buffered(at): return os.pread(os.open(name, os.O_RDONLY), 4096, at)
def direct(at):
    page = mmap.mmap(-1, 4096)
    os.preadv(os.open(name, os.O_RDONLY | os.O_DIRECT), [page], at)
    return page[:]
def mapped(at):
    return mmap.mmap(os.open(name, os.O_RDONLY), 4096, prot=mmap.PROT_READ, offset=at)[:]
def sent(at):
    out, into = os.pipe()
    os.sendfile(into, os.open(name, os.O_RDONLY), at, 4096)
    return os.read(out, 4096)
def outcome(read, at):
    if (pid := os.fork()) == 0:
        try: os._exit(0 if read(at).startswith(f'<{name} {at}>'.encode()) else 1)
        except OSError as e: os._exit(e.errno)
    status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    return {0: 'right', 1: 'wrong', errno.EIO: 'error', -signal.SIGBUS: 'error'}[status]
for at in map(int, offsets):
    print('/'.join(sorted({outcome(read, at) for read in (buffered, direct, mapped, sent)})))`;

interface Case {
  name: string;
  units: number[];
  badUnit: number;
}

const CASES: Case[] = Object.entries(LAYOUTS).flatMap(([layout, units]) =>
  units.map((badUnit) => ({ name: `${layout}${badUnit}`, units, badUnit })));

function create(rig: SafetyRig, { name, units }: Case): void {
  const fd = fs.openSync(rig.file(name), 'w');
  if (units === LAYOUTS.dense) fs.writeSync(fd, Buffer.alloc(8 * MIB, 'x'));
  for (const at of units) {
    fs.writeSync(fd, `<${name} ${at}>`.padEnd(UNIT_DATA_BYTES, 'y'), at);
  }
  fs.closeSync(fd);
}

t.test('corrupt units of dense and sparse files', OPTIONS, async (t) => {
  const rig = await SafetyRig.start(t, ['near']);
  fs.writeFileSync(rig.path('read.py'), READ);
  const read = ({ name, units }: Case): string[] =>
    rig.sh(`ulimit -c 0; python3 ../read.py ${name} ${units.join(' ')}`).trim().split('\n');
  const expect = (when: string, cases: Case[], bad = 'error'): void => {
    t.strictSame(cases.map(read),
      cases.map(({ units, badUnit }) => units.map((at) => (at === badUnit ? bad : 'right'))), when);
  };
  const paths = (cases: Case[]): string[] => cases.map(({ name }) => rig.file(name));

  for (const each of CASES) create(rig, each);
  rig.mustArchive('run', '--once');
  rig.must('umount', rig.mnt);
  for (const { name, badUnit } of CASES) flipBit(rig.data, `<${name} ${badUnit}>`);
  rig.mount();

  expect('before anything has verified them', CASES);
  for (const path of paths(CASES.filter(({ units }) => units === LAYOUTS.dense))) {
    t.throws(() => { fs.appendFileSync(path, 'more'); }, { code: 'EIO' }, 'append');
    t.throws(() => { fs.truncateSync(path, 8 * MIB + 1); }, { code: 'EIO' }, 'truncate');
  }

  t.equal(rig.archive('verify', '--online').status, 1);
  rig.archive('run', '--once');
  expect('after the bytes on disk were archived', CASES);
  rig.mustArchive('release', ...paths(CASES));
  const [byUser, ...staged] = CASES as [Case, ...Case[]];
  fs.writeFileSync(rig.file('lost'), 'its copy is lost');
  rig.mustArchive('copy', rig.file('lost'));
  rig.mustArchive('release', rig.file('lost'));
  for (const path of rig.containersWith('near', 'its copy is lost')) fs.rmSync(path);
  const stageAsUser = (name: string): Promise<void> =>
    stageByReading({ path: Buffer.from(rig.file(name)), segments: [] });
  await rig.withAgent(async () => {
    await t.resolves(stageAsUser(byUser.name), 'a user can stage a file that has a conflict');
    await t.rejects(stageAsUser('lost'), /Input\/output error/, 'a failed stage is still an error');
  });
  t.notOk(rig.isOffline(byUser.name));
  rig.mustArchive('stage', ...paths(staged));
  expect('after a release and a stage', CASES);

  const [emptied, ...others] = CASES as [Case, ...Case[]];
  fs.writeFileSync(rig.file(emptied.name), 'new');
  t.equal(fs.readFileSync(rig.file(emptied.name), 'utf8'), 'new', 'a file can be replaced');

  const [accepted, restored] = [others.slice(0, 1), others.slice(1)];
  rig.mustArchive('resolve', '--keep', 'disk', ...paths(accepted));
  expect('after --keep disk', accepted, 'wrong');
  rig.mustArchive('resolve', '--keep', 'copy', ...paths(restored));
  expect('after --keep copy', restored, 'right');
});

t.test('staging, and verify_data=0', OPTIONS, async (t) => {
  const rig = await SafetyRig.start(t, ['near']);
  const large = rig.file('large');
  fs.writeFileSync(rig.file('small'), 'the contents');
  const sizes = { batched: 4096, medium: MIB / 2, large: 2 * MIB };
  const files = Object.entries(sizes).map(([name, size]) => ({ path: rig.file(name), size }));
  for (const { path, size } of files) fs.writeFileSync(path, Buffer.alloc(size, 'x'));
  rig.mustArchive('run', '--once');

  for (const step of ['release', 'stage']) rig.mustArchive(step, ...files.map(({ path }) => path));
  for (const { path, size } of files) t.ok(fs.readFileSync(path).equals(Buffer.alloc(size, 'x')));
  t.has(JSON.parse(fs.readFileSync(join(rig.control, 'debug/metrics'), 'utf8')),
    { scoutfs_data_checked_bytes_total: 0 }, 'what the manager has staged is not hashed again');

  rig.mustArchive('release', large);
  fs.writeFileSync(rig.path('wrong'), Buffer.alloc(2 * MIB, 'y'));
  rig.must('stage', '-V', rig.must('stat', '-s', 'data_version', large).trim(), rig.path('wrong'),
    large);
  t.throws(() => fs.readFileSync(large), { code: 'EIO' }, 'what another program has staged is');

  rig.must('umount', rig.mnt);
  flipBit(rig.data, 'the contents');
  rig.mount('verify_data=0');
  t.equal(fs.readFileSync(rig.file('small'), 'utf8'), 'uhe contents');
});
