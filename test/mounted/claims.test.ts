/**
 * While any mount on this host uses a device, it is busy for tools that open it with O_EXCL, for
 * our own commands, and for a copy of the volume.
 */
import { spawn, spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { Rig, freePort, nightly, sh, skipWithoutFuse, sleepMs } from '../lib/mounted.js';

const skip = skipWithoutFuse();
const { O_EXCL, O_RDONLY } = fs.constants;
const WATCH_MS = nightly() ? 20_000 : 300;

/** A loop device over a file, or null where there are none; taken away when the test ends. */
function loop(tt: Pick<typeof t, 'teardown' | 'pass'>, ...args: string[]): string | null {
  const r = spawnSync('losetup', ['-f', '--show', ...args], { encoding: 'utf8' });
  if (r.status !== 0) {
    const reason = r.error?.message ?? r.stderr.trim();
    tt.pass('on a block device', { skip: `no loop devices: ${reason}` });
    return null;
  }
  const dev = r.stdout.trim();
  tt.teardown(() => { spawnSync('losetup', ['-d', dev]); });
  return dev;
}

/** The result of an exclusive open of a device. */
function claim(path: string): string {
  try {
    fs.closeSync(fs.openSync(path, O_RDONLY | O_EXCL));
    return 'free';
  } catch (e) {
    return (e as NodeJS.ErrnoException).code ?? '';
  }
}

/** Counts how often another process could have claimed a device, until it is stopped. */
function watch(paths: readonly string[]): () => Promise<string> {
  const child = spawn(process.execPath, ['-e', `
    const fs = require('fs');
    let tries = 0, free = 0, on = true;
    process.stdin.on('data', () => { on = false; });
    const look = () => {
      for (let i = 0; i < 200; i++) for (const path of ${JSON.stringify(paths)}) {
        tries++;
        try { fs.closeSync(fs.openSync(path, ${O_RDONLY | O_EXCL})); free++; } catch {}
      }
      if (on) setImmediate(look);
      else { console.log(tries > 0 ? free + ' times free' : 'not tried'); process.exit(); }
    };
    look();`], { stdio: ['pipe', 'pipe', 'inherit'] });
  let out = '';
  child.stdout.on('data', (b: Buffer) => { out += b.toString(); });
  return () => new Promise((resolve) => {
    child.on('close', () => { resolve(out.trim()); });
    child.stdin.write('stop');
  });
}

/** A rig with the devices of another one, and a run directory of its own. */
function beside(rig: Pick<Rig, 'meta' | 'data'>, name: string): Rig {
  const other = new Rig(name);
  fs.symlinkSync(rig.meta, other.meta);
  fs.symlinkSync(rig.data, other.data);
  return other;
}

function mountPlain(rig: Rig): void {
  rig.must('mount', '--log', rig.log, '-o', `metadev_path=${rig.meta}`, rig.data, rig.mnt);
}

void t.test('mounted block devices are busy', { skip }, async (tt) => {
  const rig = new Rig('claims');
  tt.teardown(() => { rig.end(); });
  await rig.mkfs();
  const [meta, data] = [loop(tt, rig.meta), loop(tt, rig.data)];
  if (meta === null || data === null) return;
  const volume = beside({ meta, data }, 'claims-a');
  tt.teardown(() => { volume.end(); });
  const second = beside({ meta, data }, 'claims-b');
  tt.teardown(() => { second.end(); });
  volume.mount();
  const slots = ['-Q', `0,127.0.0.1,${await freePort()}`];
  const busy = (what: string, dir: string, ...args: string[]): void => {
    const r = rig.scoutfs(...args);
    tt.equal(r.status, 1, what);
    tt.match(r.err, new RegExp(`in use by the mount at ${dir} \\(process \\d+\\)`), what);
  };
  tt.strictSame([claim(meta), claim(data)], ['EBUSY', 'EBUSY']);
  for (const [m, d] of [[meta, data], [rig.meta, rig.data]] as const) {
    busy('mkfs', volume.mnt, 'mkfs', '-A', '-f', ...slots, m, d);
    busy('slots', volume.mnt, 'change-quorum-config', '-F', ...slots, m);
    busy('version', volume.mnt, 'change-format-version', '-F', m, d);
    const spare = join(rig.dir, 'spare.img');
    sh(`truncate -s 4G ${spare}`);
    busy('data device', volume.mnt, 'prepare-empty-data-device', m, spare);
  }

  // The daemon that made the claim dies; the other one keeps it without a gap.
  const stop = watch([meta, data]);
  mountPlain(second);
  volume.kill();
  sleepMs(WATCH_MS);
  tt.equal(await stop(), '0 times free', 'busy all the time');
  busy('mkfs', second.mnt, 'mkfs', '-A', '-f', ...slots, meta, data);
  second.kill();
  // the kernel closes the files of a dead process a moment later
  while ([meta, data].some((dev) => claim(dev) !== 'free')) sleepMs(10);
  tt.equal(rig.scoutfs('mkfs', '-A', '-f', ...slots, meta, data).status, 0, 'free at the end');
});

void t.test('copies and write-protected devices', { skip }, async (tt) => {
  const rig = new Rig('copies');
  tt.teardown(() => { rig.end(); });
  await rig.mkfs();
  rig.mount();
  sh('echo of the original > file; sync file', rig.mnt);
  const copy = new Rig('copies-b');
  tt.teardown(() => { copy.end(); });
  sh(`cp --sparse=always ${rig.meta} ${copy.meta}; cp --sparse=always ${rig.data} ${copy.data}`);

  // As a snapshot of a mounted volume: its mounts are recorded in it, and they still live.
  const refused = copy.scoutfs(...copy.mountArgs());
  tt.not(refused.status, 0);
  tt.match(refused.err, new RegExp(`in use on other devices, by the mount at ${rig.mnt} `));
  const port = await freePort();
  const config = ['change-quorum-config', '-F', '-Q', `0,127.0.0.1,${port}`];
  tt.match(copy.scoutfs(...config, copy.meta).err, /in use: begin event|has mounted clients/);
  copy.must(...config, '--copy', copy.meta);
  tt.match(copy.scoutfs(...config, '--copy', copy.meta).err, /is an address of the original/);
  copy.mount();
  tt.equal(sh('cat file; echo of the copy > file; sync file; cat file', copy.mnt),
    'of the original\nof the copy\n');
  tt.equal(sh('cat file; echo still > more; cat more', rig.mnt), 'of the original\nstill\n');
  copy.umount();
  rig.umount();
  tt.strictSame([rig.check(), copy.check()], [[], []], 'both are consistent');

  // A write-protected data device can be read; a metadata device has to be written.
  const data = loop(tt, '-r', rig.data);
  const meta = loop(tt, '-r', rig.meta);
  if (data === null || meta === null) return;
  const mount = (m: string, options: string): { status: number; err: string } => rig.scoutfs(
    'mount', '--log', rig.log, '-o', `metadev_path=${m},quorum_slot_nr=0,${options}`, data, rig.mnt);
  tt.match(mount(rig.meta, 'rw').err, /write-protected; mount it with .* ro/);
  tt.match(mount(meta, 'ro').err, /the metadata device is write-protected/);
  tt.equal(mount(rig.meta, 'ro').status, 0);
  tt.equal(sh('cat file more; sync file', rig.mnt), 'of the original\nstill\n');
  tt.match(rig.scoutfs('mount', '-o', 'remount,rw', data, rig.mnt).err, /was write-protected when/);
  tt.throws(() => sh('echo x > new 2>&1', rig.mnt), 'it stays read-only');
  rig.umount();
  tt.notMatch(rig.logText(), / (error|fatal) (?!mount failed)/);
});

t.test('an image file with a mounted file system is not formatted', { skip }, async (tt) => {
  const rig = new Rig('loop-mounted');
  tt.teardown(() => { rig.end(); });
  await rig.mkfs();
  sh(`mkfs.ext2 -qF ${rig.data} 4M`);
  const dev = loop(tt, rig.data);
  if (dev === null) return;
  const mkfs = ['mkfs', '-f', '-A', '-Q', '0,127.0.0.1,12345', rig.meta, rig.data];
  sh(`mount -t ext4 ${dev} ${rig.mnt}`);
  const refused = rig.scoutfs(...mkfs);
  sh(`umount ${rig.mnt}`);
  tt.match(refused.err, `${rig.data}: in use by the file system at ${rig.mnt}`);
  tt.equal(rig.scoutfs(...mkfs).status, 0, 'an unused loop device is no obstacle');
});
