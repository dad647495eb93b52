/**
 * Tape through Linux's st driver and mtx, against the library that tgt emulates (lib/tape_vm.ts).
 *
 * The oracle of the drive and the changer is their interface, host/env/tape.ts. The oracle of the
 * archive is a manifest of the original tree. The volume and the agent run on the host; only
 * `scoutfs tape` runs in the guest, and its index exists only there.
 */
import { randomBytes } from 'node:crypto';
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import type { Test } from 'tap';
import { describeTree, makeTree } from '../catalogue/tree.js';
import { SafetyRig } from '../safety_rig.js';
import { skipUnlessNightly } from '../../lib/mounted.js';
import { programPath, repoDir } from '../../lib/shared.js';
import { TapeVm, skipWithoutTapeVm } from '../../lib/tape_vm.js';

const TIMEOUT_MS = 3_600_000;
const options = { skip: skipUnlessNightly() || skipWithoutTapeVm(), timeout: TIMEOUT_MS };
t.setTimeout(TIMEOUT_MS);

/** Steps of drive_steps.ts with their results; `!` marks an error. Each continues the last. */
const DRIVE_STORIES = {
  'an empty drive': 'rewinding=!device open medium=false empty=true read=!no-medium close loaded=none',
  'the changer': 'load:3=!device load:1 loaded=TAPE01 load:2=!device',
  'a blank cartridge': 'open medium=true serial=true rewind read=end-of-data read=end-of-data file=0',
  'closing after a write adds a file mark':
    'write:1000 write quickmark flush write:7 mark file=2 mark write:200000 close open file=4',
  'blocks and marks read back': 'rewind read=1000 read=262144 read=file-mark file=1 read=7 ' +
    'read=file-mark read=file-mark read=200000 read=file-mark read=end-of-data read=end-of-data',
  'a block that is larger than the buffer': 'rewind read:512=!medium',
  'spacing': 'rewind space:-1=!device rewind space:2 file=2 space:-1 read=file-mark',
  'appending': 'space:9=!end-of-data write:11 mark rewind end read=end-of-data write:12 mark ' +
    'rewind space:4 read=11 read=file-mark read=12 read=file-mark',
  'a full cartridge': 'fill=!end-of-medium mark flush rewind space:6 read=262144',
  'a change of cartridges': 'eject medium=false close unload:1 loaded=none load:2 open file=0 ' +
    'space:1=!end-of-data rewind read=end-of-data eject close unload:2',
};

t.test('the drive and the changer', options, async (t) => {
  const vm = await TapeVm.start(t, 2, 4);
  const program = join(repoDir, 'dist', 'test', 'lib', 'tape_vm', 'drive_steps.js');
  const steps = Object.values(DRIVE_STORIES).join(' ').replace(/=\S+/g, '');
  const results = vm.must(`'${process.execPath}' '${program}' ${steps}`).split('\n');
  for (const [name, story] of Object.entries(DRIVE_STORIES)) {
    t.equal(results.splice(0, story.split(' ').length).join(' '), story, name);
  }
});

const MIB = 1024 * 1024;
const CARTRIDGE_MIB = 8;
/** Two fit on a cartridge, and the third hits the end of the medium. */
const LARGE_BYTES = 3 * MIB;
const LARGE_FILES = ['large1', 'large2', 'large3', 'large4', 'large5'];
const OURS = ['TAPE02', 'TAPE03', 'TAPE04', 'TAPE05'];
/** In the first slot, where a careless program would begin to write. */
const FOREIGN = 'TAPE01';
const TAPE = `'${process.execPath}' '${programPath('scoutfs')}' tape`;
const INDEX = '/tmp/index';
/** A journal and a header take at most 4 blocks, and a large file takes 12. */
const KILLED_AT_BLOCK = 8;

/** Writes the configuration, and the program that the agent runs. @returns the policy's path */
function configure(vm: TapeVm, rig: SafetyRig): string {
  vm.must(`mkdir -p /etc/scoutfs/tape
    printf '%s\\n' 'drive: /dev/nst0' 'changer: /dev/changer' 'index: ${INDEX}' \\
      >/etc/scoutfs/tape/tape.yaml`);
  // strace counts system calls per thread, hence the pool of one.
  fs.writeFileSync(join(vm.shared, 'tape'), `case "$1 $2" in 'put c/'*)
      rm /tmp/kill-next 2>/dev/null && UV_THREADPOOL_SIZE=1 exec strace -f -o /tmp/killed \\
        -P /dev/nst0 -e trace=write -e inject=write:signal=KILL:when=${KILLED_AT_BLOCK} ${TAPE} "$@"
    esac
    exec ${TAPE} "$@"`);
  const relay = [...vm.relay, 'sh', join(vm.shared, 'tape')].map((word) => `'${word}'`).join(' ');
  fs.writeFileSync(rig.path('tape'), `#!/bin/sh\nexec ${relay} "$@"\n`, { mode: 0o755 });
  fs.writeFileSync(rig.policy,
    `targets: {tape: {command: ${rig.path('tape')}, sequential: true}}\nafter: 0s\n`);
  return rig.policy;
}

/** Moves a cartridge to the drive with the standard tools. */
function loadByHand(vm: TapeVm, barcode: string): void {
  vm.must(`if mtx -f /dev/changer status | grep 'Transfer Element 0:Full'; then
      mt -f /dev/nst0 offline; mtx -f /dev/changer unload
    fi
    mtx -f /dev/changer load ${Number(barcode.slice(-2))}; mt -f /dev/nst0 rewind`);
}

/** The commands in docs/tape.md that recover the record whose header is in `file`. */
function manualRecipe(file: number): string {
  const recipe = fs.readFileSync(join(repoDir, 'docs', 'tape.md'), 'utf8').split(/^```.*$/m)
    .find((block) => /^mt .* fsf \d+$/m.test(block));
  if (recipe === undefined) throw new Error('docs/tape.md has no recipe with mt fsf');
  return recipe.replace(/fsf \d+/, `fsf ${file}`);
}

/** Where the container of a file is. */
function locate(vm: TapeVm, rig: SafetyRig, name: string): { barcode: string; file: number } {
  const [segment] = rig.mustArchive('ls', rig.file(name))['segments'] as { container: string }[];
  const [barcode = '', file] = vm.must(`key=$(${TAPE} list c/ | grep -F ${segment?.container})
    ${TAPE} locate "\${key% *}"`).split(' ');
  return { barcode, file: Number(file) };
}

async function fillArchive(t: Test, vm: TapeVm, rig: SafetyRig): Promise<void> {
  for (const name of LARGE_FILES) {
    fs.writeFileSync(rig.file(name), randomBytes(LARGE_BYTES));
    if (name === 'large3') {
      vm.must('touch /tmp/kill-next');
      t.not(rig.archive('copy', rig.file(name)).status, 0, 'a killed write is not a copy');
      t.match(vm.must('cat /tmp/killed'), /= 262144\n[^]*killed by SIGKILL/, 'it was in mid-write');
    }
    rig.mustArchive('copy', rig.file(name));
  }
  rig.sh('mkdir odd');
  await makeTree(rig.file('odd'), MIB / 4);
  rig.mustArchive('run', '--once');
}

t.test('a volume is rebuilt from the tapes alone', options, async (t) => {
  const vm = await TapeVm.start(t, OURS.length + 1, CARTRIDGE_MIB);
  const rig = await SafetyRig.mounted(t);
  t.teardown(() => { if (!t.passing()) t.comment(vm.log('requests')); });
  const policy = configure(vm, rig);
  loadByHand(vm, FOREIGN);
  vm.must('tar -cf /dev/nst0 -C /etc scoutfs');
  const foreign = vm.image(FOREIGN);
  vm.must(`${TAPE} label ${OURS.join(' ')}`);
  t.match(vm.run(`${TAPE} label ${FOREIGN}`), { status: 77, err: /without a scoutfs label/ });

  rig.mustArchive('init', policy);
  await fillArchive(t, vm, rig);
  const manifest = await describeTree(rig.mnt, { data: true, scoutfs: true });
  const places = LARGE_FILES.map((name) => locate(vm, rig, name));
  t.ok(new Set(places.map(({ barcode }) => barcode)).size >= 3, 'it spans three cartridges');

  // This container follows the truncated record.
  const { barcode = '', file = 0 } = places[2] ?? {};
  loadByHand(vm, barcode);
  const labels = vm.must(`mkdir '${vm.shared}/recovered'; cd '${vm.shared}/recovered'
    ${manualRecipe(file - 1)}`);
  t.match(labels, /"type":"header".*\n.*"type":"trailer"/, 'labels enclose the container');
  t.ok(fs.readFileSync(join(vm.shared, 'recovered', 'large3'))
    .equals(fs.readFileSync(rig.file('large3'))), 'mt and tar recover a file');

  const objects = vm.must(`${TAPE} list | sort`);
  vm.must(`rm -r ${INDEX}`);
  await rig.wipe();
  t.match(vm.run(`${TAPE} list`), { status: 75, err: /tape scan/ }, 'a lost index is not empty');
  const scan = JSON.parse(vm.must(`${TAPE} scan --json`)) as { scanned: string[] };
  t.strictSame(scan.scanned.sort(), OURS, 'the scan reads only our cartridges');
  t.equal(vm.must(`${TAPE} list | sort`), objects, 'the scan finds every complete object');

  t.match(rig.mustArchive('rebuild', policy), { problem_count: 0 });
  t.ok(rig.isOffline('large1'), 'the data is only on tape');
  rig.mustArchive('stage', rig.mnt);
  t.strictSame(await describeTree(rig.mnt, { data: true, scoutfs: true }), manifest);
  t.ok(vm.image(FOREIGN).equals(foreign), 'the foreign cartridge is unchanged');
});
