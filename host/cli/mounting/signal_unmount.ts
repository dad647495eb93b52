/**
 * Leaving because a signal says so: the end of a session, `systemctl stop`, a shutdown.
 *
 *   unmount wherever the kernel has it ── busy ─> commit, say who uses it, try again
 *                                                        │ after some seconds, or at the
 *                                                        │ second signal
 *                                                        v
 *                                  detach, end the connection: whoever still uses the mount
 *                                  gets errors, the daemon commits and says farewell
 *
 * Whoever sent the signal sends SIGKILL next (a container's stop after 10 s, systemd after
 * 90 s), and that would lose what is not committed. So a busy mount is not waited for long.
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
/** Programs that were told to end at the same time get this long to do it. */
const GRACE_MS = 4000;
const COMMIT_LIMIT_MS = 3000;

export class Leaving {
  private isGone = false;
  private asked = 0;

  constructor(private readonly clock: Clock, private readonly log: Log,
    private readonly mount: Mount) {
    void mount.ended.then(() => { this.isGone = true; });
  }

  /** Begins to leave; asked again, it waits for nobody. */
  ask(): void {
    this.asked += 1;
    if (this.asked > 1) return;
    this.leave().catch((e: unknown) => {
      this.log.error(`leaving: ${asScoutfsError(e).message}`);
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
    for (let waitedMs = 0; waitedMs < GRACE_MS && this.asked < 2; waitedMs += RETRY_MS) {
      const busy = await this.unmountAll(minor, false);
      if (waitedMs === 0 && busy !== null) {
        this.log.info(`in use: ${listed(usersOf(minor).map((u) => u.text))}`);
        await commitAll(busy, COMMIT_LIMIT_MS, this.clock);
      }
      await this.clock.sleep(RETRY_MS);
      // Once the mount is gone its number can be that of somebody else's.
      if (this.isOver() || !isHeld(connection)) return;
    }
    this.log.warn('still in use: those who do get errors from now on');
    await this.unmountAll(minor, true);
    await abortMount(connection);
  }

  /** @returns a place that is in use, or null */
  private async unmountAll(minor: number, lazy: boolean): Promise<string | null> {
    let busy: string | null = null;
    for (const { dir } of mountTable().filter((e) => e.minor === minor).reverse()) {
      await unmountFuse(dir, lazy).catch(() => { busy = dir; });
    }
    return busy;
  }
}
