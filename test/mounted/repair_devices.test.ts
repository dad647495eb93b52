/**
 * The program's side of test/repair/devices.slow.test.ts: exit statuses, messages, holes in image files,
 * and what a mount does. The oracle is docs/repair.md.
 */
import { execFileSync, spawnSync } from 'node:child_process';
import { closeSync, existsSync, openSync, readFileSync, readSync, rmSync, statSync,
  truncateSync, writeFileSync, writeSync } from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { BLOCK_SM_SIZE, QUORUM_BLKNO, SUPER_BLKNO } from '../../host/core/format.js';
import { setLock } from '../../host/disk/lock_mark.js';
import { Rig, skipWithoutFuse } from '../lib/mounted.js';
import type { Result } from '../lib/mounted.js';

const MIB = 1 << 20;

function readBlock(path: string, blkno: number): Uint8Array {
  const [fd, block] = [openSync(path, 'r'), new Uint8Array(BLOCK_SM_SIZE)];
  readSync(fd, block, 0, block.length, blkno * BLOCK_SM_SIZE);
  closeSync(fd);
  return block;
}

function writeBlock(path: string, blkno: number, block: Uint8Array): void {
  const fd = openSync(path, 'r+');
  writeSync(fd, block, 0, block.length, blkno * BLOCK_SM_SIZE);
  closeSync(fd);
}

void t.test('repair and its devices', { skip: skipWithoutFuse(), jobs: 1 }, async (t) => {
  const rig = new Rig('repair-devices');
  t.teardown(() => { rig.end(); });
  const repair = (...args: string[]): Result => rig.scoutfs('repair', ...args, rig.meta, rig.data);
  const at = (name: string): string => join(rig.mnt, name);
  /** Runs a shell command in which `$@` is scoutfs with `args`. */
  const shell = (command: string, ...args: string[]): Result => {
    const r = spawnSync('bash', ['-c', command, '-', process.execPath, rig.program, ...args],
      { encoding: 'utf8', env: rig.env });
    return { status: r.status ?? -1, out: r.stdout, err: r.stderr };
  };
  await rig.mkfs();
  rig.mount();
  writeFileSync(at('public'), 'public');
  rig.umount();
  const oldSuper = readBlock(rig.meta, SUPER_BLKNO);
  rig.mount();
  rmSync(at('public'));
  writeFileSync(at('private'), 'secret');
  writeFileSync(at('victim'), Buffer.alloc(4 * MIB, 'text'));
  rig.umount();

  await t.test('failures have their own exit status', async (t) => {
    writeBlock(rig.meta, QUORUM_BLKNO + 5, new Uint8Array(BLOCK_SM_SIZE));
    const devices = [rig.meta, rig.data];
    const oneLine = /^scoutfs: \w+: cannot write to standard output: [^\n]*\n$/;
    for (const [name, status] of Object.entries({ repair: 2, check: 2, scrub: 2, doctor: 3 })) {
      t.match(shell('"$@" >/dev/full', name, ...devices), { status, err: oneLine }, name);
    }
    const closed = 'exec 3> >(:); wait $!; "$@" >&3';
    t.match(shell(closed, 'repair', ...devices), { status: 2, err: oneLine }, 'a closed pipe');
    t.match(shell(closed, 'print', rig.meta), { status: 0, err: /^$/ });
    /** Repairs, with an uncaught exception once the output has `word`. */
    const crashAt = (word: string): Result => {
      const preload = join(rig.dir, 'crash.cjs');
      writeFileSync(preload, `process.stdout.write = (text, done) => {
        if (text.includes('${word}')) process.nextTick(() => { throw Error('bug'); });
        if (done) setImmediate(done);
      };`);
      return shell(`"$1" -r ${preload} "\${@:2}"`, 'repair', ...devices);
    };
    t.match(crashAt('CHK_'), { status: 2, err: /^scoutfs: repair: bug\n$/ });
    t.match(crashAt('was repaired'), { status: 4, err: /again\n$/ }, 'after the first write');
    t.equal(rig.scoutfs('archive', 'verify', '-p', rig.dir).status, 2);
  });

  await t.test('a mistaken mkfs', async (t) => {
    const [meta, other] = [join(rig.dir, 'formatted.img'), join(rig.dir, 'other.img')];
    execFileSync('cp', [rig.meta, meta]);
    writeFileSync(other, '');
    truncateSync(other, 1024 * MIB);
    rig.must('mkfs', '-A', '-f', '-Q', '0,127.0.0.1,1', meta, other);
    t.match(rig.scoutfs('repair', meta, rig.data), { status: 2, err: /mistaken mkfs, use --output/ });
    const output = join(rig.dir, 'new.img');
    t.match(rig.scoutfs('repair', '--output', output, meta, rig.data).out, /was repaired/);
    t.match(rig.scoutfs('check', output, rig.data), { status: 0, out: /inodes: +3,/ });
  });

  await t.test('an outdated super block', async (t) => {
    writeBlock(rig.meta, SUPER_BLKNO, oldSuper);
    t.match(rig.scoutfs('check', rig.meta, rig.data), { status: 1, out: /CHK_SUPER_OUTDATED/ });
    t.match(rig.scoutfs(...rig.mountArgs()).err, /super block is outdated.*scoutfs repair/);
    t.match(repair(), { status: 1 });
  });

  await t.test('the lock of a killed repair', async (t) => {
    const block = readBlock(rig.data, SUPER_BLKNO);
    setLock(block, 1, 1);
    writeBlock(rig.data, SUPER_BLKNO, block);
    t.match(rig.scoutfs(...rig.mountArgs()).err, /locked by scoutfs repair.*run it again/);
    t.match(repair(), { status: 0, out: /removes that lock/ });
  });

  await t.test('a truncated copy of the data device', async (t) => {
    const { size } = statSync(rig.data);
    const end = 2 * MIB;
    truncateSync(rig.data, end);
    const named = { status: 2, out: /'\/victim'/, err: new RegExp(`--data-truncated ${end}\\b`) };
    t.match(repair(), named);
    truncateSync(rig.data, size);
    t.match(repair(), named, 'enlarging it hides nothing');
    t.match(repair('--data-truncated', `${end}`), { status: 3, out: /removed: .*'\/victim'/ });
  });

  rig.mount();
  t.strictSame([readFileSync(at('private'), 'utf8'), ...['public', 'victim'].map((name) =>
    existsSync(at(name)))], ['secret', false, false]);
  rig.umount();
  t.strictSame(rig.check(), []);
});
