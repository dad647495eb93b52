/**
 * The archive queues of the dashboard's volumes. They are read in the background, because an agent
 * asks those of the other hosts, and only while a page is open.
 */
import type { Clock } from '../../env/clock.js';
import type { MountInfo } from '../../env/os/rundir.js';
import type { QueueListing } from '../../observe/archive/queue.js';
import { processText, queuedPath, reasonText } from '../../observe/archive/queue.js';
import { hex16, printable } from '../../util/text.js';
import type { PageQueue } from './state.js';

const REFRESH_MS = 3000;
/** The pause after a read is at least this multiple of its duration. */
const PAUSE_FACTOR = 2;
const VALID_MS = 30_000;

function pageQueueOf({ entries, omitted, warnings }: QueueListing, mount: MountInfo): PageQueue {
  const root = Buffer.from(mount.mountPoint);
  return { omitted, warnings, entries: entries.map((e) => ({
    path: printable(queuedPath(e, root)?.toString() ?? `(inode ${e.ino})`), kind: e.kind,
    uid: String(e.uid ?? '?'), host: e.host ?? '-', process: printable(processText(e)),
    secs: e.waitedMs === undefined ? null : e.waitedMs / 1000, state: reasonText(e),
  })) };
}

export class Queues {
  private readonly latest = new Map<string, { queue: PageQueue; atMs: number }>();
  private readonly dueMs = new Map<string, number>();

  constructor(private readonly clock: Clock,
    private readonly read?: (mount: MountInfo) => Promise<QueueListing>) {}

  of(fsid: string): PageQueue | null {
    const { queue = null, atMs = 0 } = this.latest.get(fsid) ?? {};
    return this.clock.monotonicMs() - atMs < VALID_MS ? queue : null;
  }

  /** @param mounts those with a running agent */
  refresh(mounts: readonly MountInfo[]): void {
    const { clock, dueMs, latest, read } = this;
    for (const mount of mounts) {
      const [fsid, startMs] = [hex16(mount.fsid), clock.monotonicMs()];
      if (read === undefined || startMs < (dueMs.get(fsid) ?? 0)) continue;
      dueMs.set(fsid, Infinity);
      void read(mount).then((listing) => {
        latest.set(fsid, { queue: pageQueueOf(listing, mount), atMs: clock.monotonicMs() });
      }).catch(() => latest.delete(fsid)).then(() => {
        const nowMs = clock.monotonicMs();
        dueMs.set(fsid, nowMs + Math.max(REFRESH_MS, PAUSE_FACTOR * (nowMs - startMs)));
      });
    }
  }
}
