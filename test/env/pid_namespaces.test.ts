/**
 * A host's fence agent and daemons in another PID namespace, as in containers: the agent reports
 * only what it can verify.
 */
import { spawn, spawnSync } from 'node:child_process';
import type { ChildProcessByStdio } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';
import type { Readable, Writable } from 'node:stream';
import t from 'tap';

const UNSHARE = ['unshare', '-p', '-f', '--kill-child', '--mount-proc'];
const skip = spawnSync(UNSHARE[0] ?? '', [...UNSHARE.slice(1), 'true']).status === 0 ? false
  : 'no right to make PID namespaces';

/** Does what a daemon does when it begins, and answers for the mounts it is asked about. */
const DAEMON = `
  const [host, device, nr] = process.argv.slice(1);
  // Records are named by the first digits.
  const ridOf = (n) => BigInt(n) << 56n;
  const load = (name) => import(host + '/env/' + name + '.js');
  const { createRunDir } = await load('os/rundir');
  const { shareDevice } = await load('device/locks');
  const { hostMounts } = await load('os/local_mounts');
  const { openSync } = await import('node:fs');
  shareDevice(openSync(device, 'r+'), 0, { volume: 7n, addresses: 1, data: false }, false);
  createRunDir({ fsid: 7n, rid: ridOf(nr), mountPoint: '/m' + nr, dataDevice: device,
    metaDevice: device, quorumSlotNr: null });
  const mounts = hostMounts(null, device);
  process.stdin.on('data', async (text) => {
    const [what, other] = String(text).trim().split(' ');
    console.log(what === 'kill' ? await mounts.kill(ridOf(other)) : mounts.stateOf(ridOf(other)));
  });
  console.log('serves');`;

class Daemon {
  private constructor(private readonly child: ChildProcessByStdio<Writable, Readable, null>) {}

  static async start(dir: string, runDir: string, nr: number, inside: boolean): Promise<Daemon> {
    const args = [process.execPath, '--input-type=module', '-e', DAEMON,
      new URL('../../host', import.meta.url).pathname, join(dir, 'meta'), `${nr}`];
    const [program = '', ...rest] = inside ? [...UNSHARE, ...args] : args;
    const d = new Daemon(spawn(program, rest, {
      stdio: ['pipe', 'pipe', 'inherit'], env: { ...process.env, SCOUTFS_RUN_DIR: join(dir, runDir) },
    }));
    await d.line();
    return d;
  }

  ask(what: 'state' | 'kill', nr: number): Promise<string> {
    this.child.stdin.write(`${what} ${nr}\n`);
    return this.line();
  }

  async end(): Promise<void> {
    this.child.kill('SIGKILL');
    if (this.child.exitCode === null && this.child.signalCode === null) await once(this.child, 'exit');
  }

  private async line(): Promise<string> {
    const [text] = await once(this.child.stdout, 'data') as [Buffer];
    return text.toString().trim();
  }
}

t.test('containers that share the run directory', { skip }, async (t) => {
  const dir = t.testdir({ meta: '', run: {} });
  const outer = await Daemon.start(dir, 'run', 1, false);
  const inner = await Daemon.start(dir, 'run', 2, true);
  const other = await Daemon.start(dir, 'run', 3, true);
  t.equal(await inner.ask('state', 1), 'unclear', 'alive, but not visible');
  t.equal(await inner.ask('state', 3), 'unclear', 'though it has the very same pid');
  t.equal(await inner.ask('state', 2), 'foreign', 'itself');
  t.equal(await inner.ask('state', 9), 'gone', 'all users are accounted for');
  t.equal(await outer.ask('state', 2), 'running', 'containers are seen from the host');
  t.equal(await outer.ask('kill', 3), 'true');
  t.equal(await outer.ask('state', 3), 'gone');
  t.equal(await inner.ask('state', 3), 'gone', 'its lock says so in all namespaces');
  await outer.end();
  t.equal(await inner.ask('state', 1), 'gone');
  await Promise.all([inner.end(), other.end()]);
});

t.test('containers with run directories of their own', { skip }, async (t) => {
  const dir = t.testdir({ meta: '', run1: {}, run2: {} });
  const outer = await Daemon.start(dir, 'run1', 1, false);
  const inner = await Daemon.start(dir, 'run2', 2, true);
  t.equal(await inner.ask('state', 1), 'unclear');
  t.equal(await outer.ask('state', 2), 'unclear', 'an unknown process has the device open');
  await outer.end();
  t.equal(await inner.ask('state', 1), 'gone', 'no writer is left');
  await inner.end();
});
