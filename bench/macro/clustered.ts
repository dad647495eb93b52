/**
 * Other cluster file systems for the macro benchmark: MooseFS and GlusterFS, each with all of its
 * daemons on this machine, below the scratch directory.
 *
 * Debian's packages are enough (`moosefs-master moosefs-chunkserver moosefs-client`,
 * `glusterfs-server`); their own configuration and services are left alone. A chunk server of
 * MooseFS refuses 127.0.0.1, so MooseFS runs in a network namespace, in which loopback has another
 * address.
 */
import { spawn } from 'node:child_process';
import type { ChildProcess } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { until } from '../../test/lib/until.js';
import { Unavailable, freePort, gone, quietly, sh } from './subjects.js';
import type { Subject } from './subjects.js';

const START_WAIT_MS = 10_000;
/** The initial metadata file of an empty MooseFS. */
const MOOSE_EMPTY = '/var/lib/mfs/metadata.mfs.empty';
const MOOSE_ADDRESS = '10.255.0.1';

/** Foreground daemons, stopped in reverse order. */
class Daemons {
  private readonly children: ChildProcess[] = [];

  start(command: string, ...args: string[]): void {
    this.children.push(spawn(command, args, { stdio: 'ignore' }).on('error', () => undefined));
  }

  async stop(): Promise<void> {
    for (const child of this.children.splice(0).reverse()) {
      if (child.exitCode !== null || child.pid === undefined) continue;
      const ended = new Promise((done) => { child.once('exit', done); });
      child.kill('SIGTERM');
      await ended;
    }
  }
}

/** Retries while the daemons start. @throws the last attempt's error (Unavailable) */
async function retryDuringStartup(fn: () => void): Promise<void> {
  let lastError: unknown;
  await until(() => {
    try {
      fn();
      return true;
    } catch (e) {
      lastError = e;
      return false;
    }
  }, 'the daemons have started', START_WAIT_MS).catch(() => { throw lastError; });
}

function lines(values: Record<string, string | number>, between: string): string {
  return Object.entries(values).map(([k, v]) => `${k}${between}${v}\n`).join('');
}

export class MooseSubject implements Subject {
  readonly name = 'moosefs';
  private readonly daemons = new Daemons();
  private readonly netns = `scoutfs-bench-${process.pid}`;
  private dir = '';

  async start(dir: string, scratch: string): Promise<void> {
    for (const program of ['mfsmaster', 'mfschunkserver']) sh(program, '-v');
    sh('mfsmount', '-V');
    this.dir = dir;
    const { netns } = this;
    sh('ip', 'netns', 'add', netns);
    sh('ip', '-n', netns, 'link', 'set', 'lo', 'up');
    sh('ip', '-n', netns, 'addr', 'add', `${MOOSE_ADDRESS}/32`, 'dev', 'lo');
    const inside = ['nsenter', `--net=/run/netns/${netns}`];
    const at = (name: string): string => join(scratch, `moosefs-${name}`);
    for (const name of ['master', 'chunks', 'store']) fs.mkdirSync(at(name));
    fs.copyFileSync(MOOSE_EMPTY, join(at('master'), 'metadata.mfs'));
    fs.writeFileSync(at('exports'), `${MOOSE_ADDRESS} / rw,alldirs,maproot=0:0\n`);
    fs.writeFileSync(at('topology'), '');
    fs.writeFileSync(at('disks'), `${at('store')}\n`);
    const user = { WORKING_USER: 'root', WORKING_GROUP: 'root' };
    fs.writeFileSync(at('master.cfg'), lines({ ...user, DATA_PATH: at('master'),
      EXPORTS_FILENAME: at('exports'), TOPOLOGY_FILENAME: at('topology') }, ' = '));
    fs.writeFileSync(at('chunks.cfg'), lines({ ...user, DATA_PATH: at('chunks'),
      HDD_CONF_FILENAME: at('disks'), MASTER_HOST: MOOSE_ADDRESS, BIND_HOST: MOOSE_ADDRESS,
      CSSERV_LISTEN_HOST: MOOSE_ADDRESS }, ' = '));
    const [enter = '', ...rest] = inside;
    this.daemons.start(enter, ...rest, 'mfsmaster', '-f', '-c', at('master.cfg'), 'start');
    this.daemons.start(enter, ...rest, 'mfschunkserver', '-f', '-c', at('chunks.cfg'), 'start');
    await retryDuringStartup(() => sh(enter, ...rest, 'mfsmount', '-H', MOOSE_ADDRESS, dir));
    // the chunk server may come later than the mount
    await retryDuringStartup(() => {
      if (fs.statfsSync(dir).blocks === 0) throw new Unavailable('the chunk server did not start');
    });
  }

  async stop(): Promise<void> {
    quietly(() => sh('umount', this.dir));
    await this.daemons.stop();
    quietly(() => sh('ip', 'netns', 'del', this.netns));
  }
}

/** One brick, and the translators that a mount has by default. */
export class GlusterSubject implements Subject {
  readonly name = 'glusterfs';
  private readonly daemons = new Daemons();
  private dir = '';

  async start(dir: string, scratch: string): Promise<void> {
    for (const program of ['glusterfsd', 'glusterfs']) sh(program, '--version');
    this.dir = dir;
    const at = (name: string): string => join(scratch, `glusterfs-${name}`);
    fs.mkdirSync(at('store'));
    const port = await freePort();
    const socket = { 'transport-type': 'socket', 'transport.address-family': 'inet' };
    fs.writeFileSync(at('brick.vol'), volumes([
      ['posix', 'storage/posix', { directory: at('store') }],
      ['locks', 'features/locks', {}],
      ['brick', 'performance/io-threads', {}],
      ['server', 'protocol/server', { ...socket, 'transport.socket.bind-address': '127.0.0.1',
        'transport.socket.listen-port': port, 'auth.addr.brick.allow': '127.0.0.1' }],
    ]));
    fs.writeFileSync(at('mount.vol'), volumes([
      ['client', 'protocol/client', { ...socket, 'remote-host': '127.0.0.1', 'remote-port': port,
        'remote-subvolume': 'brick' }],
      ...['write-behind', 'read-ahead', 'open-behind', 'md-cache'].map((name): Volume =>
        [name, `performance/${name}`, {}]),
    ]));
    this.daemons.start('glusterfsd', '-N', '-f', at('brick.vol'), '-l', at('brick.log'));
    this.daemons.start('glusterfs', '-N', '-f', at('mount.vol'), '-l', at('mount.log'), dir);
    await retryDuringStartup(() => {
      if (!fs.readFileSync('/proc/mounts', 'utf8').includes(` ${dir} `)) {
        throw new Unavailable('it did not mount');
      }
      fs.readdirSync(dir);
    });
  }

  async stop(): Promise<void> {
    quietly(() => sh('umount', this.dir));
    await gone(this.dir);
    await this.daemons.stop();
  }
}

type Volume = [name: string, type: string, options: Record<string, string | number>];

/** A volume file: each translator is stacked on the previous one. */
function volumes(list: Volume[]): string {
  return list.map(([name, type, options], i) => `volume ${name}\n  type ${type}\n`
    + lines(options, ' ').replace(/^/gm, '  option ').replace(/ {2}option $/, '')
    + (i === 0 ? '' : `  subvolumes ${list[i - 1]?.[0] ?? ''}\n`) + 'end-volume\n').join('');
}
