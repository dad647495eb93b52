/**
 * Refuses a directory target whose file system hangs, before a command examines its path.
 *
 * Those checks are synchronous, so nothing could end their wait. They guard against data loss, and
 * are therefore not skipped. Once its mount is detached, the target is merely down.
 *
 * Invariant: only a child process accesses the directory.
 */
import type { Policy } from '../../archiver.js';
import { closeInheritedOnExec } from '../../env/os/exec_self.js';
import { runBounded } from '../../env/os/run_with_timeout.js';
import { errnoError } from '../../observe/errors.js';
import { printable } from '../../util/text.js';

/** Long enough for an automount, or for a disk to spin up. */
const WAIT_MS = 30_000;
/** The kernel can have cached the directory's attributes, but not the lookup of a new name. */
const PROBE_SCRIPT = 'test -e "$1"; test -e "$1/.probe.$(date +%s%N)"; exit 0';

/** An absent directory passes. @throws ETIMEDOUT */
export async function checkFoldersRespond({ targets }: Policy): Promise<void> {
  for (const { name, folder } of targets.filter((spec) => spec.kind === 'folder')) {
    closeInheritedOnExec();
    if (await runBounded(PROBE_SCRIPT, [folder], WAIT_MS) !== null) continue;

    throw errnoError('ETIMEDOUT', `target ${name}: ${printable(folder)} does not respond: repair `
      + "its storage, or detach it with 'umount -lc MOUNT-POINT', and try again");
  }
}
