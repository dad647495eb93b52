/**
 * Collects the dashboard's data from the mounts of this host.
 *
 * Each mount's control tree is polled once a second while a page is open, and every ten seconds
 * otherwise. A mount that does not respond in time is shown as unresponsive and does not block the
 * others. When a daemon dies, all mounts are polled immediately. Doctor runs every minute, and
 * soon after the state of a member or mount has changed.
 */
import { hostname } from 'node:os';
import type { Clock, TimerHandle } from '../../env/clock.js';
import type { MountInfo } from '../../env/os/rundir.js';
import { reportIn } from '../../observe/archive/agent_report.js';
import type { QueueListing } from '../../observe/archive/queue.js';
import { LONG_WAIT_MS } from '../../observe/wait_watch.js';
import type { MetricValues } from '../../super/metrics/table.js';
import type { MountReply, Cluster } from '../cluster_view.js';
import { clustersOf } from '../cluster_view.js';
import { archiveOf } from './archive.js';
import { CopyRates } from './copy_rates.js';
import { mergeFindings } from './findings.js';
import { Queues } from './queue.js';
import type { PageFinding, PageState, PageVolume } from './state.js';
import type { Change, Reading } from './track.js';
import { TrackLog, changeBetween, together } from './track.js';

const METRICS_FILE = 'debug/metrics';
const WATCHED_MS = 1000;
/** Interval between daemon liveness checks. */
const ALIVE_MS = 250;
/** A long poll returns the unchanged state after this time. */
const LONG_POLL_MS = 3000;
const UNWATCHED_MS = 10_000;
/** The page counts as closed after this time without a request. */
const PAGE_CLOSED_MS = 5000;
const DOCTOR_MS = 60_000;
/** The shortest interval between runs of doctor. */
const DOCTOR_MIN_MS = 3000;
/** The interval while a page shows a finding of level `trouble`, which is often brief. */
const DOCTOR_TROUBLE_MS = 10_000;
/** A mount's last response stays valid this long, so that one slow response is not reported. */
const RESPONSE_VALID_MS = 4000;
/** Track name for the total of all mounts. */
const ALL = '';

export interface FeedSource {
  clock: Clock;
  /** The mounts to show, including dead ones. */
  mounts(): readonly MountInfo[];
  /** Reads the files of `debug/summary`. */
  query(mount: MountInfo): Promise<MountReply>;
  doctor(): Promise<readonly PageFinding[]>;
  /** Asks the archive agent of a mount. */
  queue?: (mount: MountInfo) => Promise<QueueListing>;
}

interface LastReading extends Reading {
  text: string | undefined;
  change: Change | null;
}

export class Feed {
  private seq = 0;
  private volumes: readonly PageVolume[] = [];
  private doctor: PageState['doctor'] = null;
  private doctorAtMs = -Infinity;
  private doctorKey = '';
  private examining = false;
  private readonly tracks = new Map<string, TrackLog>();
  private readonly readings = new Map<string, LastReading>();
  private readonly copyRates = new CopyRates();
  private watchedMs = -Infinity;
  private polledMs = -Infinity;
  private alive = '';
  private readonly lastResponses =
    new Map<string, { files: NonNullable<MountReply['files']>; atMs: number }>();
  private replies: readonly MountReply[] = [];
  private readonly waiting = new Set<() => void>();
  private timer: TimerHandle | null = null;
  private polling = false;
  private ended = false;
  private readonly queues: Queues;

  constructor(private readonly s: FeedSource) {
    this.queues = new Queues(s.clock, s.queue);
  }

  /** Resolves after the first poll. */
  async start(): Promise<void> {
    await this.poll();
    this.next();
  }

  stop(): void {
    this.ended = true;
    this.timer?.cancel();
  }

  /** Long poll: resolves when there is a state newer than `seq`, or after LONG_POLL_MS. */
  async stateAfter(seq: number): Promise<PageState> {
    this.watched();
    if (seq !== 0 && seq === this.seq) {
      await new Promise<void>((resolve) => {
        const timer = this.s.clock.after(LONG_POLL_MS, resolve);
        this.waiting.add(() => {
          timer.cancel();
          resolve();
        });
      });
    }
    return this.since(seq);
  }

  /** The current state, with the chart points after `seq`. */
  since(seq: number): PageState {
    // a seq ahead of ours comes from an earlier dashboard process
    const from = seq > this.seq ? 0 : seq;
    return {
      host: hostname(), seq: this.seq, volumes: this.volumes, doctor: this.doctor,
      tracks: Object.fromEntries([...this.tracks].map(([name, log]) => [name, log.since(from)])),
    };
  }

  private get isWatched(): boolean {
    return this.s.clock.monotonicMs() - this.watchedMs < PAGE_CLOSED_MS;
  }

  private watched(): void {
    const wasWatched = this.isWatched;
    this.watchedMs = this.s.clock.monotonicMs();
    if (!wasWatched) this.next();
  }

  private next(): void {
    this.timer?.cancel();
    if (this.ended || this.polling) return;
    this.timer = this.s.clock.after(this.isWatched ? ALIVE_MS : UNWATCHED_MS, () => {
      if (this.s.clock.monotonicMs() - this.polledMs < WATCHED_MS - ALIVE_MS / 2 &&
        this.alive === aliveOf(this.s.mounts())) {
        this.next();
        return;
      }
      this.polling = true;
      void this.poll().finally(() => {
        this.polling = false;
        this.next();
      });
    });
  }

  private async poll(): Promise<void> {
    this.polledMs = this.s.clock.monotonicMs();
    const mounts = this.s.mounts();
    const alive = aliveOf(mounts);
    if (alive !== this.alive) this.showDead(mounts);
    this.alive = alive;
    const replies = await Promise.all(mounts.map(async (mount) => {
      const none: MountReply = { mount, files: null, stopped: false };
      return this.orPrevious(await this.s.query(mount).catch(() => none));
    }));
    const { sec, nsec } = this.s.clock.now();
    this.draw(replies, sec + nsec / 1e9);
    this.copyRates.add(replies, this.s.clock.monotonicMs());
    this.show(replies);
    this.examine();
    if (!this.isWatched) return;
    this.queues.refresh(replies.flatMap((r) => (reportIn(r.files)?.running ? r.mount : [])));
  }

  /** Substitutes the previous response for a missing one while it is still valid. */
  private orPrevious(reply: MountReply): MountReply {
    const { mount: { ident, alive }, files, stopped } = reply;
    const nowMs = this.s.clock.monotonicMs();
    if (files !== null) {
      this.lastResponses.set(ident, { files, atMs: nowMs });
      return reply;
    }
    const last = this.lastResponses.get(ident);
    if (alive && !stopped && last !== undefined && nowMs - last.atMs < RESPONSE_VALID_MS) {
      return { ...reply, files: last.files };
    }
    this.lastResponses.delete(ident);
    return reply;
  }

  /** Shows dead daemons immediately, using the previous responses: the poll may take a while. */
  private showDead(mounts: readonly MountInfo[]): void {
    this.show(this.replies.flatMap((a) => {
      const mount = mounts.find((m) => m.ident === a.mount.ident);
      return mount === undefined ? [] : [{ ...a, mount, files: mount.alive ? a.files : null }];
    }));
  }

  private show(replies: readonly MountReply[]): void {
    this.replies = replies;
    const current = replies.filter((a) => !replies.some((b) => replaces(b.mount, a.mount)));
    this.volumes = clustersOf(current).map((c) =>
      ({ ...volumeOf(c, replies, this.readings, this.copyRates), queue: this.queues.of(c.fsid) }));
    this.seq += 1;
    for (const wake of this.waiting) wake();
    this.waiting.clear();
  }

  /** Adds the next point to each track. A substituted response repeats the last point. */
  private draw(replies: readonly MountReply[], atSec: number): void {
    const changes: Change[] = [];
    const seq = this.seq + 1;
    for (const { mount: { ident }, files } of replies) {
      const text = files?.get(METRICS_FILE);
      const before = this.readings.get(ident);
      const values = parseValues(text);
      let change = before?.change ?? null;
      if (values === null) {
        change = null;
        this.readings.delete(ident);
      } else if (text !== before?.text) {
        change = changeBetween(before, { atSec, values });
        this.readings.set(ident, { atSec, values, text, change });
      }
      if (change !== null) changes.push(change);
      this.track(ident).add(seq, atSec, change?.point ?? null);
    }
    this.track(ALL).add(seq, atSec, together(changes));
    for (const [name, log] of this.tracks) {
      if (seq - log.latestSeq <= ABSENT_POLLS_MAX) continue;
      for (const byMount of [this.tracks, this.readings, this.lastResponses]) byMount.delete(name);
    }
  }

  private track(name: string): TrackLog {
    const log = this.tracks.getOrInsertComputed(name, () => new TrackLog());
    return log;
  }

  /** Not awaited: doctor is slow when a device or daemon hangs. */
  private examine(): void {
    const { clock } = this.s;
    const nowMs = clock.monotonicMs();
    const key = healthKey(this.volumes);
    const hasTrouble = this.doctor?.findings.some((f) => f.level === 'trouble') === true;
    const everyMs = key !== this.doctorKey ? DOCTOR_MIN_MS
      : hasTrouble && this.isWatched ? DOCTOR_TROUBLE_MS : DOCTOR_MS;
    if (this.examining || nowMs - this.doctorAtMs < everyMs) return;
    [this.doctorAtMs, this.doctorKey, this.examining] = [nowMs, key, true];
    this.s.doctor().then((findings) => {
      this.doctor = { atSec: clock.now().sec, findings: mergeFindings(findings) };
    }, () => undefined).finally(() => { this.examining = false; });
  }
}

/** The record of a dead daemon can outlive the next mount in its place. */
function replaces(live: MountInfo, dead: MountInfo): boolean {
  return live.alive && !dead.alive && live.fsid === dead.fsid &&
    (live.mountPoint === dead.mountPoint ||
      (live.quorumSlotNr !== null && live.quorumSlotNr === dead.quorumSlotNr));
}

/** Changes when doctor's findings about the cluster are likely to change. */
function healthKey(volumes: readonly PageVolume[]): string {
  return JSON.stringify(volumes.map((v) => [
    v.members?.map((m) => [m.state, m.alive]), v.mounts?.map((m) => m.state),
    v.here.map((h) => h.answers), v.waiting.some((w) => w.secs >= LONG_WAIT_MS / 1000),
    v.archive?.agents.map((a) => a.state), v.archive?.targets.map((t) => t.state),
  ]));
}

/** A key that identifies the set of live daemons. */
function aliveOf(mounts: readonly MountInfo[]): string {
  return mounts.filter((m) => m.alive).map((m) => m.ident).sort().join();
}

/** A mount's track is dropped after it has been absent for this many polls. */
const ABSENT_POLLS_MAX = 60;

/** Null if there are no metrics: the mount is unresponsive or runs an older version. */
function parseValues(text: string | undefined): MetricValues | null {
  try {
    const values = JSON.parse(text ?? 'null') as MetricValues | null;
    return values === null || Object.keys(values).length === 0 ? null : values;
  } catch {
    return null;
  }
}

function bytes(values: MetricValues, name: string, kind: string): number {
  const all = values[name];
  const found = typeof all === 'object' ? all[kind] : undefined;
  return typeof found === 'number' ? found : 0;
}

function volumeOf(c: Cluster, replies: readonly MountReply[],
  readings: ReadonlyMap<string, Reading>, copyRates: CopyRates): PageVolume {
  const local = replies.filter((a) => c.here.some((h) => h.ident === a.mount.ident));
  // Only the leader knows the whole metadata reserve.
  const reported = c.here.toSorted((a, b) => Number(b.role === 'leader') -
    Number(a.role === 'leader')).map((h) => readings.get(h.ident)?.values)
    .find((v) => v?.['scoutfs_volume_size_bytes'] !== undefined);
  const spaceOf = (kind: string): { size: number; free: number } => ({
    size: bytes(reported ?? {}, 'scoutfs_volume_size_bytes', kind),
    free: bytes(reported ?? {}, 'scoutfs_volume_free_bytes', kind) -
      bytes(reported ?? {}, 'scoutfs_volume_reserved_bytes', kind),
  });
  return {
    fsid: c.fsid, leader: c.leader, members: c.members, mounts: c.mounts, waiting: c.waiting,
    events: c.events,
    archive: archiveOf(local, copyRates.bytesPerSec(local)),
    here: c.here.map((h) => ({
      ident: h.ident, rid: h.rid, mountPoint: h.mountPoint, slot: h.slot, role: h.role,
      answers: h.answers,
      alive: replies.find((a) => a.mount.ident === h.ident)?.mount.alive === true,
    })),
    space: reported === undefined ? null
      : { data: spaceOf('data'), metadata: spaceOf('metadata') },
  };
}
