/**
 * A real mount with an archive and two unprivileged users. `alice/` and `bob/` are private, and
 * `shared/` is writable by their common group.
 */
import type { ChildProcess } from 'node:child_process';
import { spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import * as fs from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Test } from 'tap';
import type { Peer } from '../../../host/env/os/agent_socket.js';
import { namesSafe } from '../../../host/env/os/proc.js';
import type { Result } from '../../lib/mounted.js';
import { SafetyRig } from '../safety_rig.js';
import { ALICE, BOB, STAFF } from './in_process.js';

const META_BYTES = 12 * 1024 ** 3;
const COMMAND_MS = 240_000;

function setprivArgs({ uid, gid, groups }: Peer): string[] {
  return [`--reuid=${uid}`, `--regid=${gid}`, `--groups=${groups.join()}`];
}

export class UsersRig extends SafetyRig {
  agent: ChildProcess | null = null;

  /** With the target `near`, and no agent yet. @param rest of the policy; null for no archive */
  static async create(t: Test, rest: string | null = 'after: 0s', dataBytes?: number):
  Promise<UsersRig> {
    const rig = new UsersRig('users');
    t.teardown(async () => {
      await rig.stopAgent();
      rig.end();
    });
    fs.chmodSync(rig.dir, 0o755);
    await rig.mkfs(META_BYTES, dataBytes);
    rig.mount();
    rig.sh(`install -d -m 700 -o ${ALICE.uid} -g ${ALICE.gid} alice
      install -d -m 700 -o ${BOB.uid} -g ${BOB.gid} bob; install -d -m 2770 -g ${STAFF} shared`);
    if (rest !== null) rig.mustArchive('init', rig.policyOf(['near'], rest));
    return rig;
  }

  /** Returns when it accepts requests. Its log is `agent.log` beside the mount point. */
  async startAgent(): Promise<void> {
    const sockets = (): string[] => namesSafe(`${this.run}/.agents`).filter((n) => n[0] !== '.');
    const before = sockets();
    const agent = this.agent = this.start('run');
    while (sockets().every((name) => before.includes(name))) {
      if (agent.exitCode !== null) throw new Error(fs.readFileSync(this.path('agent.log'), 'utf8'));
      await sleep(20);
    }
  }

  async stopAgent(signal: NodeJS.Signals = 'SIGKILL'): Promise<void> {
    if (this.agent?.kill(signal) === true) await once(this.agent, 'exit');
    this.agent = null;
  }

  /** Runs a program as a user, in the root of the volume. */
  as(user: Peer, ...argv: string[]): Result {
    const { status, stdout, stderr } = spawnSync('setpriv', [...setprivArgs(user), ...argv],
      { cwd: this.mnt, env: this.env, encoding: 'utf8',
        timeout: COMMAND_MS, killSignal: 'SIGKILL', maxBuffer: 1 << 28 });
    return { status: status ?? -1, out: stdout, err: stderr };
  }

  /** Like `as`, in the background. */
  spawnAs(user: Peer, ...argv: string[]): ChildProcess {
    return spawn('setpriv', [...setprivArgs(user), ...argv],
      { cwd: this.mnt, env: this.env });
  }

  /** @returns the script's output @throws if it fails */
  shAs(user: Peer, script: string): string {
    const { status, out, err } = this.as(user, 'bash', '-ec', script);
    if (status !== 0) throw new Error(`${script}: status ${status}: ${err}`);
    return out;
  }

  archiveAs(user: Peer, ...args: string[]): Result {
    return this.as(user, process.execPath, this.program, 'archive', ...args);
  }
}
