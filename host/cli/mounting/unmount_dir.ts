/**
 * Unmounts the volume on a mount point, whether its daemon runs or not.
 */
import type { ToolIo } from '../../admin/io.js';
import { unmountFuse } from '../../env/fuse/mount.js';
import { isUnderWay, lastRestart } from '../../env/os/restart_record.js';
import { controlDirOf, detachControl, mountAt } from '../../env/os/rundir.js';
import { sendSignal } from '../../env/os/signal.js';
import { errnoError } from '../../observe/errors.js';
import { waitForExit } from './daemon.js';
import { pathOf, unmountDead, unmountVolume } from './unmounting.js';

export const UNMOUNT_TIMEOUT_SEC = 120;

interface Options {
  /** Commits nothing, and the server fences the mount. */
  force?: boolean;
  lazy?: boolean;
  timeoutMs?: number;
}

/** @returns the real mount point, and the mount's ident unless its daemon had already exited */
export async function unmountDir(io: ToolIo, path: string,
  { force = false, lazy = false, timeoutMs = UNMOUNT_TIMEOUT_SEC * 1000 }: Options = {}):
Promise<{ dir: string; ident: string | null }> {
  const { clock } = io.env;
  const dir = pathOf(path);
  if (await unmountDead(clock, dir)) return { dir, ident: null };

  const m = mountAt(dir);
  if (m === undefined) throw errnoError('EINVAL', `${dir}: no volume is mounted here`);

  if (force) {
    // A program that is only loading has no handler, and Node would start its debugger.
    sendSignal(m.pid, isUnderWay(lastRestart(m.ident)) ? 'SIGKILL' : 'SIGUSR1');
    await waitForExit(clock, m, timeoutMs);
    await detachControl(controlDirOf(m.ident));
    await unmountFuse(dir, true).catch(() => undefined);
  } else {
    await unmountVolume(clock, m,
      { dir, timeoutMs, lazy, untilUnused: true, print: (line) => { io.err(line); } });
  }
  return { dir, ident: m.ident };
}
