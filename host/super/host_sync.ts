/**
 * Makes sync(2), syncfs(2) and umount(2) commit. None of them has a time limit.
 *
 *   mount                        sync(2)        syncfs(2)      umount(2)
 *   `fuseblk`, from Linux 6.18   SYNCFS         SYNCFS         DESTROY
 *   `fuseblk`, earlier           sync_page.ts   sync_page.ts   DESTROY
 *   `fuse`, made by 0.7.0        sync_page.ts   -              -
 *   `fuse`, with `nosyncfs`      -              -              -
 *
 * With the INIT flag HAS_SYNCFS, `fuse` receives SYNCFS too.
 *
 * Invariant: a read-write mount for users lacks a loop device only with the option `nosyncfs`.
 * The control file `debug/sync` shows which calls commit, and why one does not.
 * Decision: docs/decisions/0028-sync-and-umount-commit.md.
 */
import type { LoopDevice } from '../env/fuse/loop_device.js';
import type { ControlTree } from '../observe/control.js';
import { asScoutfsError, errnoError } from '../observe/errors.js';
import type { SyncPageDeps } from './sync_page.js';
import { SYNC_PAGE_FILE, SyncPage } from './sync_page.js';

/** The reason in `debug/sync` that is not a fault. */
export const STARTING = 'not set up yet';
const DECLINED = 'the mount has the option nosyncfs';
const NO_LOOP_DEVICE = 'it was mounted without a loop device';

export interface HostSyncDeps extends SyncPageDeps {
  tree: ControlTree;
  /** False with the option `nosyncfs`. */
  isWanted: boolean;
  /** Whether the mount is refused without a loop device. */
  isRequired: boolean;
  /** Whether this kernel sends SYNCFS to `fuseblk` mounts. */
  hasFuseblkSyncfs: boolean;
  /** @throws if this process may not mount `fuseblk` */
  checkMayMount(): void;
  attachEmptyLoop(): Promise<LoopDevice>;
}

export class HostSync {
  private page: SyncPage | null = null;
  private loop: LoopDevice | null = null;
  /** Why syncfs(2) does not commit; null if it does. */
  private noSyncfs: string | null = STARTING;

  constructor(private readonly deps: HostSyncDeps) {}

  /**
   * @returns the device for a new mount; null to mount it as `fuse`
   * @throws EOPNOTSUPP, which names the option
   */
  async attach(): Promise<string | null> {
    const { deps } = this;
    if (!deps.isWanted) return null;
    try {
      deps.checkMayMount();
      if (!deps.hasFuseblkSyncfs) return await this.addPage().attach();
      this.loop = await deps.attachEmptyLoop();
      return this.loop.path;
    } catch (e) {
      this.page = null;
      if (!deps.isRequired) return null;
      throw errnoError('EOPNOTSUPP', 'sync(2), syncfs(2) and umount(2) would return before the ' +
        `data is durable: ${asScoutfsError(e).message}; provide loop devices (modprobe loop), or ` +
        'accept that with the mount option nosyncfs');
    }
  }

  /**
   * Call it once the kernel has the mount, and before its requests are served.
   * @param device the mount's loop device; null if its type is `fuse`
   */
  async mounted(device: string | null): Promise<void> {
    const { deps } = this;
    await this.loop?.close();
    this.loop = null;
    if (device !== null && !deps.hasFuseblkSyncfs) await (this.page ?? this.addPage()).arm(device);
    this.noSyncfs = device !== null ? null : deps.isWanted ? NO_LOOP_DEVICE : DECLINED;
  }

  /** As `mounted`, after a restart. It cannot change the mount's type, and never fails. */
  async takeOver(device: string | null, hasSyncfs: boolean): Promise<void> {
    await this.mounted(device);
    // A read-only mount can have been remounted read-write.
    if (device === null && this.deps.isWanted && !hasSyncfs) await this.addPage().arm(null);
  }

  async stop(): Promise<void> {
    await this.loop?.close();
    await this.page?.stop();
  }

  /** @param hasSyncfs whether INIT has agreed on HAS_SYNCFS */
  text(hasSyncfs: boolean): string {
    const { page } = this;
    if (hasSyncfs) return 'sync yes\nsyncfs yes\n';

    const state = (why: string | null): string => (why === null ? 'yes' : `no: ${why}`);
    const noSyncfs = this.noSyncfs ?? page?.failure ?? null;
    const sync = page?.failure === null && page.device !== undefined
      ? `yes: through ${page.device}` : state(page?.failure ?? noSyncfs);
    return `sync ${sync}\nsyncfs ${state(noSyncfs)}\n`;
  }

  private addPage(): SyncPage {
    this.page = new SyncPage(this.deps);
    this.deps.tree.add(SYNC_PAGE_FILE, this.page);
    return this.page;
  }
}
