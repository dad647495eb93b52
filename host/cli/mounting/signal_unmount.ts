/**
 * Unmounting on a signal: the end of a session, `systemctl stop`, or a shutdown.
 *
 *   unmount from every mount point ── busy ─> commit, log the processes that use it, retry
 *                                                     │ after a few seconds, or on a
 *                                                     │ second signal
 *                                                     v
 *                               detach and abort the connection: remaining users get
 *                               errors; the daemon commits and leaves the cluster
 *
 * The sender follows up with SIGKILL (a container runtime after 10 s, systemd after 90 s), which
 * would lose uncommitted data. So the wait for a busy mount is short.
 */
import type { Clock } from '../../env/clock.js';
import { abortMount, unmountFuse } from '../../env/fuse/mount.js';
import { isHeld, mountTable } from '../../env/os/mount_table.js';
import { listed, usersOf } from '../../env/os/mount_users.js';
import { listMounts } from '../../env/os/rundir.js';
import { asScoutfsError } from '../../observe/errors.js';
import type { Log } from '../../observe/log.js';
import type { Mount } from '../../super.js';
import { commitAll } from './unmounting.js';

const RETRY_MS = 200;
/** Time for processes that were signalled at the same moment to exit. */
const GRACE_MS = 4000;
const COMMIT_LIMIT_MS = 3000;

export class SignalUnmount {
  private isGone = false;
  private requests = 0;

  constructor(private readonly clock: Clock, private readonly log: Log,
    private readonly mount: Mount) {
    void mount.ended.then(() => { this.isGone = true; });
  }

  /** Starts unmounting. A second call stops waiting for users of the mount. */
  request(): void {
    this.requests += 1;
    if (this.requests > 1) return;
    this.leave().catch((e: unknown) => {
      this.log.error(`unmount on signal: ${asScoutfsError(e).message}`);
    });
  }

  private isOver(): boolean {
    return this.isGone;
  }

  private async leave(): Promise<void> {
    const connection = listMounts().find((m) => m.ident === this.mount.ident)?.connection ?? null;
    if (connection === null) {
      await this.mount.requestUnmount();
      return;
    }
    const { minor } = connection;
    for (let waitedMs = 0; waitedMs < GRACE_MS && this.requests < 2; waitedMs += RETRY_MS) {
      const busy = await this.unmountAll(minor, false);
      if (waitedMs === 0 && busy !== null) {
        this.log.info(`in use: ${listed(usersOf(connection).map((u) => u.text))}`);
        await commitAll(busy, COMMIT_LIMIT_MS, this.clock);
      }
      await this.clock.sleep(RETRY_MS);
      // Once the mount is gone, another mount may reuse its device number.
      if (this.isOver() || !isHeld(connection)) return;
    }
    this.log.warn('mount still busy: detaching; open files will return errors');
    await this.unmountAll(minor, true);
    await abortMount(connection);
  }

  /** @returns a busy mount point, or null */
  private async unmountAll(minor: number, lazy: boolean): Promise<string | null> {
    let busy: string | null = null;
    for (const { dir } of mountTable().filter((e) => e.minor === minor).reverse()) {
      await unmountFuse(dir, lazy).catch(() => { busy = dir; });
    }
    return busy;
  }
}
