/**
 * What the dashboard's page shows, gathered from the mounts of this host.
 *
 * Once a second while somebody looks, and every ten seconds else, each mount is asked through its
 * control tree; one that does not answer in time is shown as such and keeps nobody waiting. All are
 * asked at once when a daemon has died. The doctor looks every minute.
 */
import { hostname } from 'node:os';
import type { Clock, TimerHandle } from '../../env/clock.js';
import type { MountInfo } from '../../env/os/rundir.js';
import type { MetricValues } from '../../super/metrics/table.js';
import type { Answer, Cluster } from '../cluster_view.js';
import { clustersOf } from '../cluster_view.js';
import type { PageFinding, PageState, PageVolume } from './state.js';
import type { Change, Reading } from './track.js';
import { TrackLog, changeBetween, together } from './track.js';

const METRICS_FILE = 'debug/metrics';
const WATCHED_MS = 1000;
/** How often it is seen whether the daemons live. */
const ALIVE_MS = 250;
/** Who waits for news gets the old ones after this time. */
const NEWS_LIMIT_MS = 3000;
const UNWATCHED_MS = 10_000;
/** Who has not asked for so long has closed the page. */
const LOOKED_AWAY_MS = 5000;
const DOCTOR_MS = 60_000;
/** A mount that is slow to answer once is not called silent: what it said last stands so long. */
const STANDS_MS = 4000;
/** Under this name all mounts together. */
const ALL = '';

export interface FeedSource {
  clock: Clock;
  /** Those to show; dead ones included. */
  mounts(): readonly MountInfo[];
  /** With the texts of `debug/summary`. */
  ask(mount: MountInfo): Promise<Answer>;
  doctor(): Promise<readonly PageFinding[]>;
}

interface Heard extends Reading {
  text: string | undefined;
  change: Change | null;
}

export class Feed {
  private seq = 0;
  private volumes: readonly PageVolume[] = [];
  private doctor: PageState['doctor'] = null;
  private doctorAtMs = -Infinity;
  private readonly tracks = new Map<string, TrackLog>();
  private readonly readings = new Map<string, Heard>();
  private watchedMs = -Infinity;
  private lookedMs = -Infinity;
  private alive = '';
  private readonly heard = new Map<string, { files: NonNullable<Answer['files']>; atMs: number }>();
  private answers: readonly Answer[] = [];
  private readonly waiting = new Set<() => void>();
  private timer: TimerHandle | null = null;
  private looking = false;
  private ended = false;

  constructor(private readonly s: FeedSource) {}

  /** Resolves when the mounts were asked for the first time. */
  async start(): Promise<void> {
    await this.look();
    this.next();
  }

  stop(): void {
    this.ended = true;
    this.timer?.cancel();
  }

  /** Resolves when there is something newer than `seq`, or after some seconds. */
  async news(seq: number): Promise<PageState> {
    this.watched();
    if (seq !== 0 && seq === this.seq) {
      await new Promise<void>((resolve) => {
        const timer = this.s.clock.after(NEWS_LIMIT_MS, resolve);
        this.waiting.add(() => {
          timer.cancel();
          resolve();
        });
      });
    }
    return this.since(seq);
  }

  /** Everything as it is, and the lines of the charts from `seq` on. */
  since(seq: number): PageState {
    // a number that is not ours is of a dashboard before this one
    const from = seq > this.seq ? 0 : seq;
    return {
      host: hostname(), seq: this.seq, volumes: this.volumes, doctor: this.doctor,
      tracks: Object.fromEntries([...this.tracks].map(([name, log]) => [name, log.since(from)])),
    };
  }

  private get isWatched(): boolean {
    return this.s.clock.monotonicMs() - this.watchedMs < LOOKED_AWAY_MS;
  }

  private watched(): void {
    const wasWatched = this.isWatched;
    this.watchedMs = this.s.clock.monotonicMs();
    if (!wasWatched) this.next();
  }

  private next(): void {
    this.timer?.cancel();
    if (this.ended || this.looking) return;
    this.timer = this.s.clock.after(this.isWatched ? ALIVE_MS : UNWATCHED_MS, () => {
      if (this.s.clock.monotonicMs() - this.lookedMs < WATCHED_MS - ALIVE_MS / 2 &&
        this.alive === aliveOf(this.s.mounts())) {
        this.next();
        return;
      }
      this.looking = true;
      void this.look().finally(() => {
        this.looking = false;
        this.next();
      });
    });
  }

  private async look(): Promise<void> {
    this.examine();
    this.lookedMs = this.s.clock.monotonicMs();
    const mounts = this.s.mounts();
    const alive = aliveOf(mounts);
    if (alive !== this.alive) this.showDead(mounts);
    this.alive = alive;
    const answers = await Promise.all(mounts.map(async (mount) => {
      const none: Answer = { mount, files: null, stopped: false };
      return this.standing(await this.s.ask(mount).catch(() => none));
    }));
    const { sec, nsec } = this.s.clock.now();
    this.draw(answers, sec + nsec / 1e9);
    this.show(answers);
  }

  /** An answer, or the one before it while that stands. */
  private standing(answer: Answer): Answer {
    const { mount: { ident, alive }, files, stopped } = answer;
    const nowMs = this.s.clock.monotonicMs();
    if (files !== null) {
      this.heard.set(ident, { files, atMs: nowMs });
      return answer;
    }
    const last = this.heard.get(ident);
    if (alive && !stopped && last !== undefined && nowMs - last.atMs < STANDS_MS) {
      return { ...answer, files: last.files };
    }
    this.heard.delete(ident);
    return answer;
  }

  /** What was said before, without those who have died: the others may take a moment. */
  private showDead(mounts: readonly MountInfo[]): void {
    this.show(this.answers.flatMap((a) => {
      const mount = mounts.find((m) => m.ident === a.mount.ident);
      return mount === undefined ? [] : [{ ...a, mount, files: mount.alive ? a.files : null }];
    }));
  }

  private show(answers: readonly Answer[]): void {
    this.answers = answers;
    this.volumes = clustersOf(answers).map((c) => volumeOf(c, answers, this.readings));
    this.seq += 1;
    for (const wake of this.waiting) wake();
    this.waiting.clear();
  }

  /** The next point of each line. A text that stands for a missing one repeats the last. */
  private draw(answers: readonly Answer[], atSec: number): void {
    const changes: Change[] = [];
    const seq = this.seq + 1;
    for (const { mount: { ident }, files } of answers) {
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
      if (seq - log.latestSeq > FORGOTTEN) this.tracks.delete(name);
    }
  }

  private track(name: string): TrackLog {
    const log = this.tracks.get(name) ?? new TrackLog();
    this.tracks.set(name, log);
    return log;
  }

  /** Not waited for: the doctor takes its time where something hangs. */
  private examine(): void {
    const { clock } = this.s;
    const nowMs = clock.monotonicMs();
    if (nowMs - this.doctorAtMs < DOCTOR_MS) return;
    this.doctorAtMs = nowMs;
    this.s.doctor().then((findings) => {
      this.doctor = { atSec: clock.now().sec, findings };
    }, () => undefined);
  }
}

/** Which daemons live. */
function aliveOf(mounts: readonly MountInfo[]): string {
  return mounts.filter((m) => m.alive).map((m) => m.ident).sort().join();
}

/** Lines of a mount that has been gone for so many looks are shown no more. */
const FORGOTTEN = 60;

/** Null when there are none: the mount does not answer, or is of an older version. */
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

function volumeOf(c: Cluster, answers: readonly Answer[],
  readings: ReadonlyMap<string, Reading>): PageVolume {
  const told = c.here.map((h) => readings.get(h.ident)?.values)
    .find((v) => v?.['scoutfs_volume_size_bytes'] !== undefined);
  const spaceOf = (kind: string): { size: number; free: number } => ({
    size: bytes(told ?? {}, 'scoutfs_volume_size_bytes', kind),
    free: bytes(told ?? {}, 'scoutfs_volume_free_bytes', kind),
  });
  return {
    fsid: c.fsid, leader: c.leader, members: c.members, mounts: c.mounts, waiting: c.waiting,
    here: c.here.map((h) => ({
      ident: h.ident, rid: h.rid, mountPoint: h.mountPoint, slot: h.slot, role: h.role,
      answers: h.answers,
      alive: answers.find((a) => a.mount.ident === h.ident)?.mount.alive === true,
    })),
    space: told === undefined ? null
      : { data: spaceOf('data'), metadata: spaceOf('metadata') },
  };
}
