/**
 * Runs commands as an unprivileged user who can open /dev/fuse. The device node is the test's own,
 * in a private mount namespace, so the mode of the host's does not matter and does not change.
 */
import { spawn, spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { dirname, join } from 'node:path';
import { sendSignal } from '../../host/env/os/signal.js';
import { shellWord } from '../../host/util/text.js';
import { Background } from './background.js';
import { skipWithoutFuse } from './mounted.js';
import { programPath, tempDir } from './shared.js';

export const USER_ID = 62_000;
export const asUser = (id: number): string => `setpriv --reuid=${id} --regid=${id} --clear-groups`;

/** For tap's `skip`. */
export function skipWithoutUserNamespaces(): false | string {
  const fails = (command: string): boolean =>
    spawnSync('sh', ['-c', `${asUser(USER_ID)} ${command}`]).status !== 0;
  return skipWithoutFuse() || (fails('unshare -rm true') && 'no user namespaces') ||
    (fails(`test -r ${shellWord(programPath('scoutfs'))}`) && 'only root can read the checkout');
}

export class RootlessRig {
  readonly dir: string;
  private readonly remove: () => void;
  private readonly started: Background[] = [];

  constructor() {
    const { dir, remove } = tempDir('scoutfs-rootless');
    this.dir = dir;
    this.remove = remove;
    fs.chownSync(dir, USER_ID, USER_ID);
    fs.chmodSync(dir, 0o755);
    fs.mkdirSync(join(dir, 'dev'));

    const programs = { scoutfs: `node ${shellWord(programPath('scoutfs'))}`, npx: '' };
    for (const [name, command] of Object.entries(programs)) {
      fs.writeFileSync(join(dir, name), `#!/bin/sh\nexec ${command} "$@"\n`, { mode: 0o755 });
    }
  }

  /** Starts a script as root, in the rig's directory, with `scoutfs` and `npx` on PATH. */
  start(script: string, fuseMode = '666'): Background {
    const PATH = [this.dir, dirname(process.execPath), '/usr/bin:/bin:/usr/sbin:/sbin'].join(':');
    const child = spawn('unshare', ['--mount', 'sh', '-ec', `mount -t tmpfs none dev
      mknod -m ${fuseMode} dev/fuse c 10 229
      mount --bind dev/fuse /dev/fuse
      ${script}`], { cwd: this.dir, env: { PATH, HOME: this.dir, SHELL: '/bin/bash' } });
    const background = new Background(child);
    this.started.push(background);
    return background;
  }

  /** The processes that the scripts have started, which have all inherited HOME. */
  processes(): number[] {
    return fs.readdirSync('/proc').map(Number).filter((pid) => {
      try {
        return fs.readFileSync(`/proc/${pid}/environ`, 'latin1').includes(`HOME=${this.dir}\0`);
      } catch {
        return false;
      }
    });
  }

  kill(): void {
    for (const pid of this.processes()) sendSignal(pid, 'SIGKILL');
  }

  async end(): Promise<void> {
    this.kill();
    await Promise.all(this.started.map(({ ended }) => ended));
    this.remove();
  }
}
