/**
 * Tape through Linux's st driver and mtx, against the library that tgt emulates (lib/tape_vm.ts).
 *
 * The oracle of the drive and the changer is their interface, host/env/tape.ts. The oracle of the
 * archive is a manifest of the original tree. The volume and the agent run on the host. Node
 * starts slowly in the guest, so the verbs that only read the shared index run on the host too.
 *
 * It needs no KVM. `scripts/nightly` downloads Debian's kernel, unless `SCOUTFS_TEST_KERNEL=DIR`
 * names an unpacked package.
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
  'the mail slot': 'mail=4,none export:2 mail=4,TAPE02 export:1=!device import:2 mail=4,none',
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
const CARTRIDGE_MIB = 6;
/** One fits on a cartridge, and the second hits the end of the medium. */
const LARGE_BYTES = 3.5 * MIB;
const LARGE_FILES = ['large1', 'large2'];
const OURS = ['TAPE02', 'TAPE03', 'TAPE04', 'TAPE05'];
/** In the first slot, where a careless program would begin to write. */
const FOREIGN = 'TAPE01';
const TAPE = `'${process.execPath}' '${programPath('scoutfs-tape')}'`;
/** A journal and a header take at most 4 blocks, and a large file takes 14. */
const KILLED_AT_BLOCK = 8;
const FIND_OWNERS = "pgrep -f 'tape.js [s]erve'";
const WAIT_FOR_OWNERS = `while ${FIND_OWNERS} >/dev/null; do sleep 1; done`;

/** Leaves no index. The directories that are polled are in the guest's memory. */
function clearIndex(vm: TapeVm): void {
  vm.must(`${WAIT_FOR_OWNERS}; cd '${vm.shared}'; rm -rf index /run/tape-guest
    mkdir -p index /run/tape-guest/{queue,drives}; ln -s /run/tape-guest/* index`);
}

function configureDrives(vm: TapeVm, count: number): void {
  const drives = Array.from({ length: count }, (_, i) => `{drive: /dev/nst${i}, drive_index: ${i}}`);
  vm.must(`mkdir -p /etc/scoutfs/tape
    printf '%s\\n' 'drives: [${drives.join(', ')}]' 'changer: /dev/changer' 'index: ${vm.shared}/index' \\
      'spool: /run/tape-guest/spool' >/etc/scoutfs/tape/tape.yaml
    ${TAPE} features >'${vm.shared}/features'`);
}

/** Writes the program that the agent runs, and the policy. */
function configureAgent(vm: TapeVm, rig: SafetyRig): void {
  // The pool's lock holds the owner back until strace has attached. That counts system calls per
  // thread, hence the thread pool of one.
  fs.writeFileSync(join(vm.shared, 'tape'), `case "$1 $2" in 'put c/'*) if [ -e /tmp/kill-next ]; then
      rm /tmp/kill-next; ${WAIT_FOR_OWNERS}; export UV_THREADPOOL_SIZE=1
      exec 9>>'${vm.shared}/index/drive.lock'; flock 9
      ( until owner=$(${FIND_OWNERS}); do sleep 1; done
        strace -f -p $owner -o /tmp/killed -P /dev/nst0 -e trace=write \\
          -e inject=write:signal=KILL:when=${KILLED_AT_BLOCK} 9>&- 2>/tmp/strace &
        until [ -s /tmp/strace ]; do sleep 1; done ) &
    fi esac
    exec ${TAPE} "$@" 9>&-`);
  const relay = [...vm.relay, 'sh', join(vm.shared, 'tape')].map((word) => `'${word}'`).join(' ');
  fs.writeFileSync(rig.path('tape.yaml'), `drive: ${rig.path('no-drive')}\nindex: ${vm.shared}/index\n`);
  fs.writeFileSync(rig.path('tape'), `#!/bin/sh
    case "$1 $2" in
      put*|delete*|'get c/'*) exec ${relay} "$@";;
      features*) exec cat '${vm.shared}/features';;
    esac
    SCOUTFS_TAPE_CONFIG='${rig.path('tape.yaml')}' exec ${TAPE} "$@"\n`, { mode: 0o755 });
  rig.writePolicy({ tape: `{command: ${rig.path('tape')}, sequential: true}` });
}

/** Moves a cartridge from its original slot to the first drive with the standard tools. */
function loadByHand(vm: TapeVm, barcode: string): void {
  vm.must(`${WAIT_FOR_OWNERS}
    if mtx -f /dev/changer status | grep 'Transfer Element 0:Full'; then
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

const onHost = (rig: SafetyRig, words: string): string => rig.sh(`'${rig.path('tape')}' ${words}`);

/** Where the container of a file is. */
function locate(rig: SafetyRig, name: string): { key: string; barcode: string; file: number } {
  const [segment] = rig.mustArchive('ls', rig.file(name))['segments'] as { container: string }[];
  const [key = ''] = onHost(rig, `list c/ | grep -F ${segment?.container}`).split(' ');
  const [barcode = '', file] = onHost(rig, `locate ${key}`).split(' ');
  return { key, barcode, file: Number(file) };
}

function writeWithOneDrive(t: Test, vm: TapeVm, rig: SafetyRig): void {
  vm.must('touch /tmp/kill-next');
  for (const name of LARGE_FILES) {
    fs.writeFileSync(rig.file(name), randomBytes(LARGE_BYTES));
    rig.mustArchive('copy', rig.file(name));
  }
  t.match(vm.must('cat /tmp/killed'), /= 262144\n[^]*killed by SIGKILL/, 'an owner was killed in mid-write');
  t.strictSame(LARGE_FILES.map((name) => locate(rig, name).barcode), OURS.slice(0, 2));

  // This container follows the truncated record.
  const { barcode, file } = locate(rig, 'large1');
  loadByHand(vm, barcode);
  const labels = vm.must(`mkdir '${vm.shared}/recovered'; cd '${vm.shared}/recovered'
    ${manualRecipe(file - 1)}`);
  t.match(labels, /"type":"header".*\n.*"type":"trailer"/, 'labels enclose the container');
  t.ok(fs.readFileSync(join(vm.shared, 'recovered', 'large1'))
    .equals(fs.readFileSync(rig.file('large1'))), 'mt and tar recover a file');
}

function exportAndReclaim(t: Test, vm: TapeVm, rig: SafetyRig): void {
  const json = (words: string): unknown => JSON.parse(vm.must(`${TAPE} ${words} --json`));
  const { key, barcode: name } = locate(rig, 'large1');
  t.match(json(`export ${name}`), { exported: [{ name }] }, 'a cartridge is exported from a drive');
  t.match(vm.must('mtx -f /dev/changer status'), new RegExp(`IMPORT/EXPORT:Full.*${name}`));
  t.match(vm.run(`${TAPE} get ${key}`), { status: 69, err: /tape import/ });
  t.match(json('import'), { imported: [{ name, kind: 'pool' }] });

  t.match(json(`reclaim ${name}`), { cartridges: [{ name, outcome: 'reclaimed' }] });
  t.equal(locate(rig, 'large1').barcode, 'TAPE04', 'the copy has passed the end of a medium');
  const drive = { cartridge: /^TAPE/, serial: /./, fault: null };
  t.match(json('status'), { cartridges: [{ name, state: 'empty' }], drives: [drive, drive] }, 'both drives were used');
}

t.test('a volume is rebuilt from the tapes alone', options, async (t) => {
  const vm = await TapeVm.start(t, OURS.length + 1, CARTRIDGE_MIB);
  const rig = await SafetyRig.mounted(t);
  t.teardown(() => { if (!t.passing()) t.comment(vm.log('requests')); });
  clearIndex(vm);
  configureDrives(vm, 1);
  configureAgent(vm, rig);
  loadByHand(vm, FOREIGN);
  vm.must('tar -cf /dev/nst0 -C /etc scoutfs');
  const foreign = vm.image(FOREIGN);
  t.match(vm.run(`${TAPE} label ${OURS.join(' ')} ${FOREIGN}`), { status: 77, err: /without a scoutfs label/ });
  rig.mustArchive('init', rig.policy);
  writeWithOneDrive(t, vm, rig);

  configureDrives(vm, 2);
  exportAndReclaim(t, vm, rig);
  fs.writeFileSync(rig.file('later'), randomBytes(LARGE_BYTES));
  rig.sh('mkdir odd');
  await makeTree(rig.file('odd'), MIB / 4);
  rig.mustArchive('run', '--once');
  t.equal(locate(rig, 'later').barcode, 'TAPE02', 'the reclaimed cartridge is filled again');
  const manifest = await describeTree(rig.mnt, { data: true, scoutfs: true });

  const objects = onHost(rig, 'list | sort');
  clearIndex(vm);
  await rig.wipe();
  t.match(onHost(rig, 'list 2>&1 || echo $?'), /tape scan.*\n75/, 'a lost index is not empty');
  const scan = JSON.parse(vm.must(`${TAPE} scan --json`)) as { scanned: string[] };
  t.strictSame(scan.scanned.sort(), OURS, 'the scan reads only our cartridges');
  t.equal(onHost(rig, 'list | sort'), objects, 'the scan finds every complete object');

  t.match(rig.mustArchive('rebuild', rig.policy), { problem_count: 0 });
  t.ok(rig.isOffline('large1'), 'the data is only on tape');
  rig.mustArchive('stage', rig.mnt);
  t.strictSame(await describeTree(rig.mnt, { data: true, scoutfs: true }), manifest);
  t.ok(vm.image(FOREIGN).equals(foreign), 'the foreign cartridge is unchanged');
});
