/**
 * How long the requests to each kind of target take, in real units.
 *
 * Invariant: a request to a working target takes no longer than its profile states, apart from
 * the wait for a tape drive. The bounds of `progress.ts` follow from that.
 */
import { HOUR_MS, MINUTE_MS, SECOND_MS } from '../../../host/archiver/tuning.js';
import { TargetError } from '../../../host/archiver/targets/target.js';
import type { MemoryTarget } from '../memory_target.js';
import { QueueingTarget } from '../queueing_target.js';
import type { Site } from './site.js';

/** Nine of ten delays are between the first two values, and the others up to the third. */
type Delay = readonly [minMs: number, usualMs: number, maxMs: number];

export interface Profile {
  /** The target's keys in the policy. */
  location: string;
  /** Every request takes this. */
  request: Delay;
  /** Uploads and reads of containers also take this. */
  transfer?: Delay;
  /** Transfers run one at a time, over all hosts. */
  hasOneDrive?: true;
  /** The restore of a container from a cold class. */
  thaw?: Delay;
  /** The default timeout of this kind of target. */
  timeoutMs: number;
}

export const PROFILES = {
  directory: { location: 'folder: /directory', request: [0, 5, 50], timeoutMs: 5 * MINUTE_MS },
  s3: { location: 's3: "https://s3.invalid/warm", keys: /keys', request: [50, 300, 5 * SECOND_MS],
    timeoutMs: MINUTE_MS },
  /** A program that logs in to a remote site for each request. */
  remote: { location: 'command: /remote', request: [3 * SECOND_MS, 6 * SECOND_MS, 15 * SECOND_MS],
    transfer: [0, 10 * SECOND_MS, 40 * SECOND_MS], timeoutMs: HOUR_MS },
  /** As `scoutfs tape`: listings, the marker and the catalogue are read from a disk. */
  tape: { location: 'command: /tape, sequential: true', request: [100, 300, SECOND_MS],
    transfer: [4 * SECOND_MS, 90 * SECOND_MS, 4 * MINUTE_MS], hasOneDrive: true,
    timeoutMs: HOUR_MS },
  cold: { location: 's3: "https://s3.invalid/cold", keys: /keys, class: GLACIER',
    request: [50, 300, 5 * SECOND_MS], thaw: [HOUR_MS, 2 * HOUR_MS, 3 * HOUR_MS],
    timeoutMs: MINUTE_MS },
} satisfies Record<string, Profile>;
export type ProfileName = keyof typeof PROFILES;

/** The timing of one target, which all processes share. */
export class TargetTiming {
  /** Until then requests get no reply. */
  hungUntilMs = 0;
  private driveFreeMs = 0;

  constructor(private readonly site: Site, readonly target: MemoryTarget,
    readonly profile: Profile) {
    target.onStep = ({ op, key, phase }) => {
      const object = target.objects.get(key);
      if (op !== 'thaw' || phase !== 'done' || object?.state !== 'thawing') return;
      site.count('thaws');
      site.clock.after(this.draw(profile.thaw), () => { object.state = 'warm'; });
    };
  }

  /** Takes the time of one request. @throws down after the timeout */
  async request(verb: string, key: string): Promise<void> {
    const { site, site: { clock }, profile } = this;
    const hungMs = Math.max(0, this.hungUntilMs - site.nowMs);
    await clock.sleep(Math.min(profile.timeoutMs, hungMs + this.draw(profile.request)));
    if (hungMs >= profile.timeoutMs) throw new TargetError('down', this.target.name, 'timed out');
    // It models its drives itself.
    if (this.target instanceof QueueingTarget) return;
    if (verb !== 'put' && !(verb === 'get' && key.startsWith('c/'))) return;
    const endMs = Math.max(site.nowMs, this.driveFreeMs) + this.draw(profile.transfer);
    if (profile.hasOneDrive) this.driveFreeMs = endMs;
    await clock.sleep(endMs - site.nowMs);
  }

  private draw([minMs, usualMs, maxMs]: Delay = [0, 0, 0]): number {
    const { below } = this.site.random.delays;
    return minMs + below((below(10) === 0 ? maxMs : usualMs) - minMs + 1);
  }
}
