/**
 * The mount's side of the metrics. Values are computed on demand. The thread that exports them runs
 * only if a mount option enables it.
 *
 * Operation latency is measured while that thread runs, and for a minute after a read of
 * `debug/metrics`. At other times it costs nothing.
 */
import type { Clock, TimerHandle } from '../../env/clock.js';
import type { Env } from '../../env/env.js';
import { httpAddressText } from '../../env/http_address.js';
import type { Thread } from '../../env/thread.js';
import { programUrl } from '../../env/paths.js';
import type { FuseSession } from '../../fuse/session.js';
import type { MountOptions } from '../../mount/options.js';
import { asScoutfsError } from '../../observe/errors.js';
import type { Log } from '../../observe/log.js';
import { OpTimes } from '../../observe/op_times.js';
import { withTimeout } from '../../util/async.js';
import { hex16 } from '../../util/text.js';
import type { MountClient } from '../mount_client.js';
import type { ShownMount } from '../mount_files.js';
import { AgentFile } from './agent_file.js';
import type { FromMetrics, MetricsThreadData, ToMetrics } from './metrics_main.js';
import { Sampler } from './sample.js';
import type { MetricValues } from './table.js';
import { valuesOf } from './table.js';

const MEASURED_MS = 60_000;
const STOP_LIMIT_MS = 1000;

export class MountMetrics {
  readonly agentFile: AgentFile;
  private readonly times = new OpTimes();
  private session: FuseSession | null = null;
  private always = false;
  private timer: TimerHandle | null = null;
  private serves!: (sampler: Sampler) => void;
  private readonly sampler = new Promise<Sampler>((resolve) => { this.serves = resolve; });

  constructor(private readonly clock: Clock, private readonly client: MountClient,
    private readonly shown: ShownMount) {
    this.agentFile = new AgentFile(clock);
  }

  /** Called when the mount starts serving requests. */
  attach(session: FuseSession): void {
    const { clock, client, shown, times, agentFile } = this;
    this.session = session;
    if (this.always) session.measure(times);
    this.serves(new Sampler({ clock, client, shown, session, times, agentFile }));
  }

  /** Measures latency for the lifetime of the mount. */
  measure(): void {
    this.always = true;
    this.session?.measure(this.times);
  }

  /** Waits until the mount serves requests. */
  async values(): Promise<MetricValues> {
    return valuesOf(await (await this.sampler).take());
  }

  /**
   * The control file `debug/metrics`: the values as JSON, empty until the mount serves requests.
   */
  async text(): Promise<string> {
    const { session } = this;
    if (session === null) return '{}\n';
    if (!this.always) {
      session.measure(this.times);
      this.timer?.cancel();
      this.timer = this.clock.after(MEASURED_MS, () => { session.measure(null); });
    }
    return `${JSON.stringify(await this.values())}\n`;
  }
}

type MetricsOptions = Readonly<Pick<MountOptions, 'metrics' | 'metricsFile'>>;
type MetricsOfMount = Pick<MountMetrics, 'measure' | 'values'>;

/** The thread that exports the metrics. */
export class MetricsThread {
  private constructor(private readonly clock: Clock,
    private readonly thread: Thread<ToMetrics, FromMetrics>,
    private readonly ended: Promise<void>) {}

  /**
   * Starts the thread if the options enable it.
   * @returns null if they do not; `ready` resolves with a warning for the mount command, or null
   */
  static start(env: Env, log: Log, options: MetricsOptions, mount: MetricsOfMount,
    of: { fsid: bigint; dir: string }):
  { thread: MetricsThread; ready: Promise<string | null> } | null {
    const { metrics: at, metricsFile: file } = options;
    if (at === null && file === null) return null;
    const data: MetricsThreadData = {
      at, file, labels: { fsid: hex16(of.fsid), mountpoint: of.dir },
    };
    const thread = env.startThread<ToMetrics, FromMetrics>(
      programUrl('super/metrics/metrics_main.js'), data);
    mount.measure();
    const ended = new Promise<void>((resolve) => {
      thread.onEnd((error) => {
        if (error !== null) log.error(`metrics: ${error.message}; metrics export has stopped`);
        resolve();
      });
    });
    const ready = new Promise<string | null>((resolve) => {
      thread.onMessage((m) => {
        if (m.type === 'collect') void reply(thread, log, mount);
        else if (m.type !== 'ready') log[m.type](m.text);
        else if (m.warning === null) {
          if (at !== null) log.info(`metrics are at ${httpAddressText(at)}`);
          resolve(null);
        } else {
          const warning = `metrics unavailable, retrying: ${m.warning}`;
          log.warn(warning);
          resolve(warning);
        }
      });
      void ended.then(() => { resolve('metrics unavailable: see the log'); });
    });
    return { thread: new MetricsThread(env.clock, thread, ended), ready };
  }

  /** An unmount does not wait for scrapes in progress. */
  async stop(): Promise<void> {
    this.thread.post({ type: 'stop' });
    await withTimeout(this.clock, STOP_LIMIT_MS, this.ended);
    await this.thread.terminate();
  }
}

async function reply(thread: Thread<ToMetrics, FromMetrics>, log: Log,
  mount: MetricsOfMount): Promise<void> {
  try {
    thread.post({ type: 'values', values: await mount.values() });
  } catch (e) {
    log.warn(`metrics: ${asScoutfsError(e).message}`);
  }
}
