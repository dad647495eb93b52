/**
 * Mounts a mount's control tree: a second, small FUSE mount served by the same process, in the
 * mount's directory under the run directory.
 *
 * The control tree is optional: failing to mount it is only a warning. If the process dies, its
 * connection closes, so the tree returns ENOTCONN immediately; it is detached when the directory is
 * cleaned (env/rundir.ts). This process must never access the tree synchronously through the
 * kernel, because it would deadlock. Decision: docs/decisions/0006-control-tree-is-a-mount.md.
 */
import type { LockPtr } from '../core/items.js';
import { isDying } from '../env/os/caps.js';
import type { Clock } from '../env/clock.js';
import { openFuseDevice } from '../env/fuse/device.js';
import type { FuseMount } from '../env/fuse/mount.js';
import { abortMount, mountFuse } from '../env/fuse/mount.js';
import { detachControl, makeControlDir } from '../env/os/rundir.js';
import { ControlFs } from '../fs/control_fs.js';
import { FuseSession, KERNEL_REFUSED } from '../fuse/session.js';
import type { LockMode, Op } from '../mount/op.js';
import type { ControlTree } from '../observe/control.js';
import { asScoutfsError, assert } from '../observe/errors.js';
import type { Log } from '../observe/log.js';
import type { Saved } from '../util/saved.js';

/** Shown as the source and after the dot of the type in /proc/mounts. */
const SOURCE = 'scoutfs-control';
/** Preallocated request slots. */
const SLOTS = 4;

function nothing(): never {
  assert(false, 'the control tree has no items or transactions');
}

/** Operations of the control tree need nothing of a mount. */
class NoOp implements Op {
  /** Called for writes to mmapped files; the control tree has no cluster locks. */
  lockInode(_ino: number, _mode: LockMode): LockPtr { return 0; }
  lockRename(): never { return nothing(); }
  lockQuota(): never { return nothing(); }
  lockOrphan(): never { return nothing(); }
  lockTotl(): never { return nothing(); }
  lockIndx(): never { return nothing(); }
  lockIndex(): never { return nothing(); }
  unlockAll(): void { /* none is held */ }
  transSeq(): never { return nothing(); }
  hold(): never { return nothing(); }
  prepareSrch(): never { return nothing(); }
  addSrch(): never { return nothing(); }
  addInodeCount(): never { return nothing(); }
  allocIno(): never { return nothing(); }
  consumeIno(): never { return nothing(); }
}

const NO_OP = new NoOp();

interface ControlState {
  fuse: FuseMount;
  tree: Saved<ControlTree>;
  files: Saved<ControlFs>;
  session: Saved<FuseSession>;
}

/** It crosses a restart, because agents read a missing control file as empty. */
export class ControlMount {
  readonly session: FuseSession;
  private readonly files: ControlFs;

  constructor(clock: Clock, log: Log, private readonly tree: ControlTree,
    private readonly fuse: FuseMount) {
    this.files = new ControlFs(tree, clock);
    this.session = new FuseSession({
      device: openFuseDevice(fuse.fd, false, SLOTS), clock, vfs: this.files,
      ops: { begin: () => NO_OP, end: () => undefined },
      caching: { mayCache: () => false }, isDying,
    }, {
      end: () => { log.debug('the control tree ended'); },
      fatal: (message) => {
        log.warn(`control tree: ${message}`);
        abortMount(fuse.identity).catch((e: unknown) => {
          log.warn(`control tree: cannot abort its connection: ${asScoutfsError(e).message}`);
        });
      },
      log: (message) => { log.debug(`control tree: ${message}`); },
    }, { acl: false, nameCaching: false });
  }

  /** Whether a process has the file `hold` open, the only one with state for each writer. */
  get hasHolds(): boolean {
    return this.files.hasStatefulHandles;
  }

  save(): ControlState {
    const { fuse, tree, files, session } = this;
    return { fuse, tree: tree.save(), files: files.save(), session: session.save() };
  }

  restore({ files, session }: ControlState): void {
    this.files.restore(files);
    this.session.restore(session);
  }
}

/**
 * Mounts `tree` at `dir` and serves it.
 * @returns null, with a warning, on failure
 * @throws KERNEL_REFUSED
 */
export async function serveControl(clock: Clock, log: Log, tree: ControlTree, dir: string):
Promise<ControlMount | null> {
  try {
    makeControlDir(dir);
    const fuse = await mountFuse({ source: SOURCE, dir, subtype: SOURCE });
    const control = new ControlMount(clock, log, tree, fuse);
    control.session.start();
    await control.session.agreed();
    return control;
  } catch (e) {
    await detachControl(dir);
    const error = asScoutfsError(e);
    // this kernel could not serve the volume either, and the cluster does not know this mount yet
    if (error.code === KERNEL_REFUSED) throw error;
    log.warn(`${dir}: no control files: ${error.message}`);
    return null;
  }
}
