/**
 * The file systems that the macro benchmark compares.
 *
 * Each is created on scratch files in one temporary directory, mounted, and always cleaned up. A
 * subject that cannot run on this machine reports the reason in one line.
 */
import { execFileSync, spawn } from 'node:child_process';
import type { ChildProcess } from 'node:child_process';
import * as fs from 'node:fs';
import { createServer } from 'node:net';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';

const here = fileURLToPath(new URL('.', import.meta.url));
const dist = join(here, '../..');
const META_BYTES = 64 * 2 ** 30;
const DATA_BYTES = 64 * 2 ** 30;
const EXT4_BYTES = 16 * 2 ** 30;
const MOUNT_POLL_MS = 20;
const COMMAND_TIMEOUT_MS = 150_000;
/** Threads for device I/O and for notifications. */
const POOL_THREADS = '24';

export interface Subject {
  readonly name: string;
  /** Creates it with files in `scratch` and mounts it on `dir`. @throws Unavailable */
  start(dir: string, scratch: string): Promise<void>;
  /** Unmounts and removes it; never throws. */
  stop(): Promise<void>;
  /** A subject that is not a file system: the command for one round with that many fsyncs. */
  command?(fsyncs: number): string[];
}

/** A prerequisite is missing, so the subject is skipped. */
export class Unavailable extends Error {}

export function sh(command: string, ...args: string[]): string {
  try {
    const stdio = ['ignore', 'pipe', 'pipe'] as ['ignore', 'pipe', 'pipe'];
    return execFileSync(command, args, { encoding: 'utf8', stdio }).trim();
  } catch (e) {
    const { stderr, code } = e as { stderr?: string; code?: string };
    const why = code === 'ENOENT' ? 'not installed' : (stderr ?? '').trim().split('\n').at(-1);
    throw new Unavailable(`${command}: ${why ?? 'failed'}`);
  }
}

export function quietly(fn: () => unknown): void {
  try {
    fn();
  } catch {
    // cleanup of something that may not exist
  }
}

function sparse(path: string, sizeBytes: number): string {
  const fd = fs.openSync(path, 'w');
  fs.ftruncateSync(fd, sizeBytes);
  fs.closeSync(fd);
  return path;
}

/** A loop device on a sparse file. */
function loopOn(path: string, sizeBytes: number): string {
  return sh('losetup', '--find', '--show', '--direct-io=on', sparse(path, sizeBytes));
}

function isMounted(dir: string): boolean {
  return fs.readFileSync('/proc/mounts', 'utf8').includes(` ${dir} `);
}

/** Signals a daemon to unmount, and waits for it to exit. */
async function ended(child: ChildProcess | null): Promise<void> {
  if (child === null || child.exitCode !== null) return;
  child.kill('SIGTERM');
  await new Promise((done) => { child.once('exit', done); });
}

export async function gone(dir: string): Promise<void> {
  for (let i = 0; i < 300; i++) {
    if (!isMounted(dir)) return;
    await new Promise((done) => { setTimeout(done, 100); });
  }
}

/** The in-memory file system on our FUSE channel: the cost of the transport alone. */
export class MemSubject implements Subject {
  readonly name = 'memfs';
  private child: ChildProcess | null = null;

  /** @param flags of memfs-daemon.ts */
  constructor(private readonly flags: readonly string[] = []) {}

  get pid(): number {
    return this.child?.pid ?? 0;
  }

  start(dir: string): Promise<void> {
    const child = spawn(process.execPath, [join(here, 'memfs-daemon.js'), dir, ...this.flags], {
      stdio: ['ignore', 'pipe', 'inherit'],
      env: { ...process.env, UV_THREADPOOL_SIZE: POOL_THREADS },
    });
    this.child = child;
    return new Promise((done, failed) => {
      child.stdout.once('data', () => { done(); });
      child.once('exit', () => { failed(new Unavailable('the daemon did not start')); });
    });
  }

  stop(): Promise<void> {
    return ended(this.child);
  }
}

/** An in-memory file system on libfuse, in C: the best case for FUSE. */
export class LibfuseSubject implements Subject {
  readonly name = 'libfuse';
  private child: ChildProcess | null = null;

  async start(dir: string, scratch: string): Promise<void> {
    const binary = join(scratch, 'libfuse-memory');
    const flags = sh('pkg-config', '--cflags', '--libs', 'fuse3').split(/\s+/);
    sh('cc', '-O2', '-o', binary, join(dist, '../bench/macro/libfuse.c'), ...flags);
    const child = spawn(binary, ['-f', dir], { stdio: 'inherit' });
    this.child = child;
    while (!isMounted(dir)) {
      if (child.exitCode !== null) throw new Unavailable('the daemon did not start');
      await new Promise((done) => { setTimeout(done, MOUNT_POLL_MS); });
    }
  }

  stop(): Promise<void> {
    return ended(this.child);
  }
}

/** ext4 on a loop device: an in-kernel file system on the same disk. */
export class Ext4Subject implements Subject {
  readonly name = 'ext4';
  private loop: string | null = null;
  private dir = '';

  start(dir: string, scratch: string): Promise<void> {
    this.dir = dir;
    this.loop = loopOn(join(scratch, 'ext4.img'), EXT4_BYTES);
    sh('mkfs.ext4', '-q', '-F', this.loop);
    sh('mount', '-t', 'ext4', this.loop, dir);
    return Promise.resolve();
  }

  stop(): Promise<void> {
    const { loop } = this;
    quietly(() => sh('umount', this.dir));
    if (loop !== null) quietly(() => sh('losetup', '-d', loop));
    return Promise.resolve();
  }
}

/** The device accesses of an fsync, issued from C: the floor for one process on these devices. */
export class ReplaySubject implements Subject {
  readonly name = 'replay';
  private readonly loops: string[] = [];
  private binary = '';
  private done = 0;

  start(_dir: string, scratch: string): Promise<void> {
    this.binary = join(scratch, 'replay-commits');
    sh('cc', '-O2', '-o', this.binary, join(dist, '../bench/macro/replay.c'));
    this.loops.push(loopOn(join(scratch, 'replay.meta'), META_BYTES));
    this.loops.push(loopOn(join(scratch, 'replay.data'), DATA_BYTES));
    return Promise.resolve();
  }

  command(fsyncs: number): string[] {
    this.done += fsyncs;
    return [this.binary, ...this.loops, String(fsyncs), String(this.done - fsyncs)];
  }

  stop(): Promise<void> {
    for (const loop of this.loops) quietly(() => sh('losetup', '-d', loop));
    return Promise.resolve();
  }
}

/** How a scoutfs volume is made, mounted and unmounted; words in capitals are replaced. */
export interface ScoutfsCommands {
  mkfs: readonly string[];
  mount: readonly string[];
  /** Returns when the daemon has exited. If it fails, umount(8) is tried. */
  umount: readonly string[];
}

/** The commands of a build: this one, or that of another source tree. */
export function commandsOf(build = dist): ScoutfsCommands {
  const cli = join(build, 'host/cli/scoutfs.js');
  const helper = join(build, 'host/cli/mount.scoutfs.js');
  return {
    mkfs: [process.execPath, cli, 'mkfs', '-A', '-f', '-Q', '0,127.0.0.1,PORT', 'META', 'DATA'],
    mount: [process.execPath, helper, 'DATA', 'DIR', '-o',
      'metadev_path=META,quorum_slot_nr=0'],
    umount: [process.execPath, cli, 'umount', 'DIR'],
  };
}

/** One scoutfs node with its own server, on two loop devices. */
export class ScoutfsSubject implements Subject {
  private readonly loops: string[] = [];
  private dir = '';

  constructor(private readonly commands: ScoutfsCommands, readonly name = 'scoutfs') {}

  async start(dir: string, scratch: string): Promise<void> {
    const script = this.commands.mount[1];
    if (script?.endsWith('.js') === true && !fs.existsSync(script)) {
      throw new Unavailable(`${script} is not built`);
    }
    this.dir = dir;
    const meta = loopOn(join(scratch, `${this.name}.meta`), META_BYTES);
    this.loops.push(meta);
    const data = loopOn(join(scratch, `${this.name}.data`), DATA_BYTES);
    this.loops.push(data);
    const values: Record<string, string> = {
      META: meta, DATA: data, DIR: dir, PORT: String(await freePort()) };
    await this.run(this.commands.mkfs, values);
    await this.run(this.commands.mount, values);
    if (!isMounted(dir)) {
      throw new Unavailable('the mount command returned without a mount');
    }
  }

  async stop(): Promise<void> {
    await this.run(this.commands.umount, { DIR: this.dir })
      .catch(() => { quietly(() => sh('umount', this.dir)); });
    await gone(this.dir);
    for (let i = 0; i < 50 && this.loops.length > 0; i++) {
      // the daemon closes its devices a moment after the mount has gone
      await new Promise((done) => { setTimeout(done, 100); });
      quietly(() => {
        const loop = this.loops.at(-1);
        if (loop !== undefined) sh('losetup', '-d', loop);
        this.loops.pop();
      });
    }
  }

  private run(words: readonly string[], values: Record<string, string>): Promise<void> {
    const [command, ...args] = words.map((w) =>
      w.replace(/\b(META|DATA|DIR|PORT)\b/g, (k) => values[k] ?? k));
    return new Promise((done, failed) => {
      const child = spawn(command ?? '', args, {
        stdio: ['ignore', 'ignore', 'pipe'], timeout: COMMAND_TIMEOUT_MS,
        env: { ...process.env, UV_THREADPOOL_SIZE: POOL_THREADS },
      });
      let stderr = '';
      child.stderr.on('data', (b: Buffer) => { stderr += b.toString(); });
      child.once('error', failed);
      // `exit`, not `close`: a daemon it leaves behind may keep standard error open
      child.once('exit', (code) => {
        if (code === 0) done();
        else failed(new Unavailable(stderr.trim().split('\n').at(-1) ?? `exit ${String(code)}`));
      });
    });
  }
}

export function freePort(): Promise<number> {
  return new Promise((done) => {
    const server = createServer().listen(0, '127.0.0.1', () => {
      const address = server.address();
      const port = typeof address === 'object' && address !== null ? address.port : 0;
      server.close(() => { done(port); });
    });
  });
}
