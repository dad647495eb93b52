/**
 * Devices that fail for one host, once or until they are repaired, and a power cut afterwards.
 *
 * A failed flush may lose earlier writes even though the next flush succeeds. The loss is invisible
 * while the power stays on. Every outage therefore ends with a power cut soon after the device
 * recovers, once blocked fsyncs have returned and commits have resumed. Everything acknowledged
 * until then must survive.
 *
 * Outages use a separate random generator, so that they do not alter runs without outages.
 */
import type { Fate } from '../lib/sim_device.js';
import { seeded } from '../lib/core.js';
import type { Cluster } from './cluster.js';
import type { ClusterWorld } from './world.js';

/** One run in so many has outages. */
const RUNS_EACH = 4;
const PAUSE_MAX_MS = 1500;
const LASTS_MAX_MS = 8000;
const CUT_MAX_MS = 2000;
/** How the names of threads end that can be servers. */
const SERVER = ' server';

/** What fails for the host that flushes next. */
export interface Outage {
  device: 'meta' | 'data';
  /** of a server's thread, or of a mount's */
  ofServer: boolean;
  /** 0: one flush */
  durationMs: number;
  alsoWrites: boolean;
  /** Every other flush succeeds, without what was lost; readers see that until the power fails. */
  flaky: boolean;
}

export class Outages {
  private readonly below: (n: number) => number;

  constructor(private readonly world: ClusterWorld, private readonly cluster: Cluster) {
    this.below = seeded(Math.imul(world.seed + 1, 0x85ebca6b));
    for (let i = 0; i < 8; i++) this.below(2);
  }

  /** Lets them happen until `endMs`, if this run has any. */
  start(endMs: number): void {
    if (this.isDrawn(this.world.seed)) this.next(endMs);
  }

  private isDrawn(seed: number): boolean {
    return seed % RUNS_EACH === 0;
  }

  private next(endMs: number): void {
    const { world, below } = this;
    world.clock.after(below(PAUSE_MAX_MS), () => {
      if (world.nowMs < endMs) this.begin(endMs);
    });
  }

  private draw(): Outage {
    const { below } = this;
    const device = below(3) === 0 ? 'data' : 'meta';
    return {
      device, ofServer: device === 'meta' && below(2) === 0,
      durationMs: below(2) === 0 ? 0 : 5 + below(LASTS_MAX_MS), alsoWrites: below(2) === 0,
      flaky: below(2) === 0,
    };
  }

  /** Waits for the first flush by a server, or by a client. */
  private begin(endMs: number): void {
    const { world } = this;
    const { device, ofServer, durationMs, alsoWrites, flaky } = this.draw();
    let host = '';
    let flushes = 0;
    world.outage = (path, io): Fate => {
      if (path !== device || world.nowMs >= endMs) return 'do';
      if (host === '') {
        if (io.kind !== 'flush' || io.user.endsWith(SERVER) !== ofServer) return 'do';
        host = hostOf(io.user);
        world.note(`outage: ${device} of ${io.user} for ${durationMs} ms`);
        world.clock.after(durationMs, () => { this.end(endMs); });
        if (durationMs === 0) world.outage = null;
      }
      if (hostOf(io.user) !== host || io.kind === 'read') return 'do';
      if (io.kind === 'flush' && flaky) return flushes++ % 2 === 0 ? 'hide' : 'do';
      if (io.kind === 'flush') return 'lose';
      return alsoWrites && !flaky ? 'fail' : 'do';
    };
  }

  private end(endMs: number): void {
    const { world, cluster, below } = this;
    world.outage = null;
    world.clock.after(below(CUT_MAX_MS), () => {
      if (world.nowMs >= endMs) return;
      const { writes, lost } = cluster.powerCut();
      world.fault('cut after outage', `of ${writes} writes ${lost} blocks are lost`);
      this.next(endMs);
    });
  }
}

/** `mount@3 server` runs on host `3`. */
function hostOf(user: string): string {
  return /@(\d+)/.exec(user)?.[1] ?? '';
}
