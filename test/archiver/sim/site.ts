/**
 * The installation that one run simulates: a volume with two hosts, its targets, and the history.
 * The workload, the faults and the oracles share it.
 */
import { readPolicy } from '../../../host/archiver/commands/setup.js';
import type { Effects } from '../../../host/archiver/store/context.js';
import type { PolicyFile } from '../../../host/archiver/commands/setup.js';
import type { Clock } from '../../../host/env/clock.js';
import { randomFrom } from '../../../host/env/random.js';
import { silentLog } from '../../../host/observe/log.js';
import { SimClock } from '../../lib/simclock.js';
import { strictPipeline } from '../../lib/strict_pipeline.js';
import { memoryScratch } from '../catalogue/oracle.js';
import { NO_FEATURES } from '../../../host/archiver/targets/features.js';
import { MemoryTarget } from '../memory_target.js';
import type { SimMount } from '../sim_cluster.js';
import { SimCluster } from '../sim_cluster.js';
import type { SimVolume } from '../sim_volume.js';
import type { Form } from './forms.js';
import { FIRST_FORMS, NODE_CODEC, PLAIN, formName, isMixed, policyKeys } from './forms.js';
import type { Blocks, Layout } from './history.js';
import { History } from './history.js';
import { StoredData } from './stored.js';
import type { Streams } from './streams.js';
import { streamsOf } from './streams.js';

export const TUNING = {
  containerBytes: 40_000, segmentBytes: 16_384, smallBytes: 6000, batchFiles: 6, fileParallel: 3,
  callInodes: 2, statusFiles: 12,
  waiterBusyPollMs: 250, waiterIdlePollMs: 1000, pollMs: 1000, heartbeatMs: 4000,
  catalogueMs: 20_000, retryMs: 40_000, rescanMs: 100_000, abandonMs: 60_000, thawPollMs: 4000,
  coldKeepMs: 30_000, mergeBytes: 20_000, gatherMs: 5000, leaseMs: 90_000, claimSteps: 0.02,
};

/** What the oracles check. */
export type Check =
  /** A release has confirmed copies, and has looked at them. */
  | 'release'
  /** Readers get the bytes that were written, or an error if no copy is intact. */
  | 'read'
  /** Objects are written once, and deleted only after nothing has needed them for `keep`. */
  | 'retention'
  /** `rebuild` and `adopt` return what the manual promises. */
  | 'recovery'
  /** What is lost, is reported as lost. */
  | 'report'
  /** Corruption on the data device does not replace a good copy. */
  | 'rot'
  /** Bytes reach the targets of their rule in time, and no others. */
  | 'placement'
  /** Standard tools decode every object, and an encrypted target shows no name or contents. */
  | 'encoding'
  /** Kills and double work cost only time and space. */
  | 'progress'
  /** Release, staging, verification and repacking change no xattr of a user's file. */
  | 'ctime';

export interface Violation {
  check: Check;
  text: string;
}

export interface Settings {
  after: number;
  stay: number;
  idle: string;
  keep: number;
  parallel: number;
  verifyOnline: string;
  /** If it is set, the workload has files that keep changing. */
  maxDelay?: number;
}

export interface Process {
  host: number;
  volume: SimVolume;
  /** When it was stopped by SIGSTOP. */
  stalls: { fromMs: number; untilMs: number }[];
}

/** A host's clock: the wall time can be wrong, monotonic time cannot. */
class HostClock implements Clock {
  offsetSec = 0;

  constructor(private readonly clock: SimClock) {}

  now(): ReturnType<Clock['now']> {
    const { sec, nsec } = this.clock.now();
    return { sec: sec + this.offsetSec, nsec };
  }

  monotonicMs(): number {
    return this.clock.monotonicMs();
  }

  after(delayMs: number, fn: () => void): ReturnType<Clock['after']> {
    return this.clock.after(delayMs, fn);
  }

  sleep(delayMs: number, signal?: AbortSignal): Promise<void> {
    return this.clock.sleep(delayMs, signal);
  }
}

export class Site {
  readonly clock = new SimClock();
  readonly hostClocks = [new HostClock(this.clock), new HostClock(this.clock)] as const;
  cluster = new SimCluster(this.hostClocks[0]);
  mounts: SimMount[] = [this.cluster.mount(), this.cluster.mount()];
  readonly history = new History(() => this.nowMs);
  readonly stored = new StoredData();
  /** Including those that have left the policy. */
  readonly targets = new Map<string, MemoryTarget>();
  /** The last time at which each target did not work. The end of a wiped one is Infinity. */
  readonly outages = new Map<string, { fromMs: number; untilMs: number }>();
  /** The targets whose copies `forget` has dropped. They can still be in the policy. */
  readonly forgotten = new Set<string>();
  /** The targets that `forget --confirm` has dropped. */
  readonly givenUp = new Set<string>();
  /** Contents that were corrupted when `forget` had left them without a copy (limit 5). */
  readonly corruptedWithoutCopy = new WeakSet<object>();
  readonly violations: Violation[] = [];
  /** How often things happened. */
  readonly counts: Record<string, number> = {};
  readonly random: Streams;
  settings!: Settings;
  /** The blocks whose record or ledger is lost, by `uid N` of the file or by `c/ID`. */
  readonly lostLocations = new Map<string, Blocks>();
  /** The blocks whose ledger was lost before any catalogue part had it. */
  readonly uncatalogued = new Set<string>();
  /** The blocks whose location was lost before the first base of a rebuilt volume. */
  readonly lostBeforeBase = new Set<string>();
  /** The volume has lost its list of the parts that it has written or adopted. */
  hasLostPartEntries = false;
  /** `c/ID` of the containers that have ever lost their ledger. */
  readonly lostLedgers = new Set<string>();
  /** When the journal was last lost, alone or with the volume. */
  journalLostMs = -1;
  /** Some catalogue part has been lost on all targets. */
  hasLostParts = false;
  /** Until `takeover`: `TARGET:KEY` of the objects that a rebuilt volume has inherited. */
  inherited = new Set<string>();
  /** The volume was rebuilt, and has not written a catalogue part yet. */
  isTrial = false;
  /** The hosts whose mounts have no batch calls, like upstream's module. */
  readonly singleCallHosts: number[];
  /** Uploads and reads take long enough for a backlog, with which the other agent helps. */
  hasSlowLinks = false;
  /** For some targets, the host that cannot write to them at present. */
  readonly cutOff = new Map<string, number>();
  /** The last change of `rebuild`, if the volume comes from one. */
  rebuiltSeq: bigint | null = null;
  private readonly forms = new Map<string, Form>();

  constructor(private readonly seed: number,
    private readonly print?: (line: string) => void, private readonly ignored?: RegExp) {
    this.random = streamsOf(seed);
    this.singleCallHosts = seed % 5 === 0 ? [seed % 2] : [];
  }

  get nowMs(): number {
    return this.clock.monotonicMs();
  }

  get keepMs(): number {
    return this.settings.keep * 1000;
  }

  count(what: string, by = 1): void {
    this.counts[what] = (this.counts[what] ?? 0) + by;
  }

  trace(text: string): void {
    this.print?.(`${(this.nowMs / 1000).toFixed(3)} ${text}`);
  }

  violate(check: Check, text: string): void {
    if (this.ignored?.test(`${check}: ${text}`) === true) return;
    this.trace(`VIOLATION ${check}: ${text}`);
    this.violations.push({ check, text: `${(this.nowMs / 1000).toFixed(3)} s: ${text}` });
  }

  addTarget(name: string, isCold = false): string {
    const target = new MemoryTarget(name, isCold);
    target.chunkBytes = 7000;
    // Only a sequential target is asked.
    const features = { ...NO_FEATURES, queue: this.seed % 3 === 0 ? 0 : 3 };
    Object.assign(target, { features: () => Promise.resolve(features) });
    this.targets.set(name, target);
    if (isMixed(this.seed)) this.forms.set(name, this.chooseForm(name));
    return name;
  }

  formOf(name: string): Form {
    return this.forms.get(name) ?? PLAIN;
  }

  target(name: string): MemoryTarget {
    return this.targets.get(name) as MemoryTarget;
  }

  isWiped(name: string): boolean {
    return this.outages.get(name)?.untilMs === Infinity;
  }

  /** The targets of the policy that still have their marker. */
  get survivors(): string[] {
    return this.history.layout.targets.filter((name) => !this.isWiped(name));
  }

  get allTargets(): string[] {
    return [...this.targets.keys()];
  }

  /** Call it after a part or a target is lost. */
  noteLostParts(): void {
    this.hasLostParts ||= this.stored.parts.isLost(this.allTargets, this.survivors);
  }

  /** Most of the files above 8 or 16 KiB have piece hashes. */
  get hasPieces(): boolean { return this.seed % 5 !== 0; }
  get hasRangeReads(): boolean { return this.seed % 5 > 1; }

  policy({ targets, one, pin, rest }: Layout): PolicyFile {
    const { after, stay, idle, keep, parallel, verifyOnline, maxDelay } = this.settings;
    return readPolicy(Buffer.from(`targets:
${targets.map((name) =>
    `  ${name}: {${policyKeys(name, this.formOf(name))}, verify: 80s, parallel: ${parallel}}`)
    .join('\n')}
rules:
  - {match: "tmp/**", copies: []}
  - {match: "one/**", copies: [${one.join()}]}
  - {match: "pin/**", copies: [${pin.join()}], release: never}
  - {copies: [${rest.join()}]}
after: ${after}s
release: {high: 60%, low: 40%, stay: ${stay}s, idle: ${idle}}
keep: ${keep}s
verify_online: ${verifyOnline}
${this.hasRangeReads ? 'recall: range' : ''}
${maxDelay === undefined ? '' : `max_delay: ${maxDelay}s`}
`), 'policy');
  }

  /** The effects of a process that no oracle watches and no fault hits. */
  effects(volume: SimVolume, clock: Clock, targets = this.targets): Effects {
    return {
      volume, clock, log: silentLog, process: { host: 'sim', pid: 1 }, codec: NODE_CODEC,
      pipeline: strictPipeline(16_384, 65_536),
      random: randomFrom((length) =>
        Uint8Array.from({ length }, () => this.random.product.below(256))),
      // Merging in all seeds would leave few containers to repack.
      tuning: { ...TUNING, mergeCount: this.seed % 3 === 0 ? 2 : Infinity,
        ...this.hasSlowLinks && { containerBytes: 8000, smallBytes: 4000, fileParallel: 1 },
        ...this.hasPieces && { pieceBytes: this.seed % 3 === 1 ? 8192 : 4096, smallBytes: 4000,
          segmentBytes: 32_768 },
        ...this.seed % 2 === 0 && { segmentsMax: 2 },
        ...this.seed % 2 === 1 && { spillChars: 300, searchFiles: 2, manyContainers: 1 } },
      scratch: memoryScratch,
      catalogue: { limits: { inodes: 12, removals: 5, smallDirectoryBytes: 4, sliceInodes: 4 },
        uploadMs: TUNING.abandonMs,
        baseIntervalMs: 70_000 },
      openTarget: ({ name }) => targets.get(name) as MemoryTarget,
    };
  }

  /** The earliest time that is "just now" for a process. The time of a stall does not count. */
  recently(process: Process, ms: number): number {
    let startMs = this.nowMs - ms;
    for (const { fromMs, untilMs } of process.stalls.toReversed()) {
      if (untilMs >= startMs) startMs = Math.min(startMs, fromMs - ms);
    }
    return startMs;
  }

  /** A site has at most one sequential target. */
  private chooseForm(name: string): Form {
    const { below } = this.random.forms;
    const drawn = { compress: below(2) === 0, encrypt: below(2) === 0,
      sequential: below(4) === 0 && ![...this.forms.values()].some((f) => f.sequential) };
    const form = FIRST_FORMS[this.seed]?.[name] ?? drawn;
    this.trace(`target ${name} is ${formName(form)}`);
    return form;
  }
}

/** A layout without some targets. A rule that loses all of its targets gets the first other one. */
export function restricted(layout: Layout, targets: string[]): Layout {
  const keep = (names: string[]): string[] => {
    const kept = names.filter((name) => targets.includes(name));
    return kept.length > 0 ? kept : targets.slice(0, 1);
  };
  return { targets, one: keep(layout.one), pin: keep(layout.pin), rest: keep(layout.rest) };
}
