/**
 * Shared code for failover trials on separate hosts: a workload on every node, the problems found,
 * and progress notes.
 *
 * A trial injects one fault after another and then verifies the cluster. An aborted trial reports
 * the tail of every log.
 */
import type { ClusterNode, ClusterMounts } from '../lib/clustermounts.js';
import { NetHosts } from '../lib/netns.js';
import { ifProgram } from '../lib/program.js';
import { tempDir } from '../lib/shared.js';
import { IDLE_PAUSE_MS, Load, Promised } from './load.js';

const HOSTS = 3;

export interface TrialResult {
  problems: readonly string[];
  /** Measured times, for the test output. */
  notes: readonly string[];
}

/** `L` describes one fault. */
export abstract class Trial<L> implements TrialResult {
  readonly problems: string[] = [];
  readonly notes: string[] = [];
  protected readonly promised = new Promised();
  protected readonly loads: Load[];

  constructor(protected readonly cluster: ClusterMounts,
    private readonly report: (note: string) => void) {
    this.loads = cluster.nodes.map((n) => new Load(n.mnt, this.promised, IDLE_PAUSE_MS));
  }

  /** One loss, from a cluster that works to one that works again. */
  protected abstract run(loss: L): Promise<void>;

  /** Everything that must hold at the end. */
  protected async finish(): Promise<void> {
    await Promise.all(this.loads.map((l) => l.stop()));
    for (const l of this.loads) if (l.error !== null) this.problem(`${l.dir}: ${l.error.message}`);
    for (const n of this.cluster.nodes) {
      for (const b of this.promised.broken(n.mnt)) this.problem(`node ${n.nr}: ${b}`);
    }
    await this.cluster.umountAll();
    for (const f of await this.cluster.check()) this.problem(`check: ${f}`);
  }

  /** Kills the workloads, for teardown. */
  async end(): Promise<void> {
    await Promise.all(this.loads.map((l) => l.kill()));
  }

  async runAll(losses: readonly L[]): Promise<void> {
    try {
      for (const l of losses) await this.run(l);
      await this.finish();
    } catch (e) {
      throw new Error(this.cluster.nodes.map((n) => n.logTail()).join(''), { cause: e });
    }
  }

  protected problem(text: string): void {
    this.problems.push(text);
    this.report(text);
  }

  protected note(text: string): void {
    this.notes.push(text);
    this.report(text);
  }

  protected load(n: ClusterNode): Load {
    const load = this.loads[n.nr];
    if (load === undefined) throw new Error(`no load ${n.nr}`);
    return load;
  }

  /** Each of the nodes has done something that began after now. */
  protected async working(nodes: readonly ClusterNode[] = this.cluster.nodes): Promise<void> {
    const sinceMs = Date.now();
    await Promise.all(nodes.map((n) => this.load(n).first(sinceMs)));
  }
}

/** The resources from which a trial builds its cluster. */
export interface TrialHosts {
  readonly dir: string;
  /** Three hosts with networks of their own. */
  readonly net: NetHosts;
  /** Registers a teardown function. They run in reverse order. */
  readonly atEnd: (end: () => unknown) => void;
}

/** Runs one trial on hosts of its own. */
export async function onHosts(run: (g: TrialHosts) => Promise<TrialResult>): Promise<TrialResult> {
  const { dir, remove } = tempDir('scoutfs-netns');
  const ends: (() => unknown)[] = [remove];
  try {
    const net = new NetHosts(dir, HOSTS);
    ends.push(() => { net.end(); });
    return await run({ dir, net, atEnd: (end) => { ends.push(end); } });
  } finally {
    for (const end of ends.reverse()) await end();
  }
}

/** Runs the trial when its file is the program; each argument is a loss. */
export function trialProgram<L>(url: string, lossOf: (word: string) => L,
  lose: (losses: readonly L[], report: (note: string) => void) => Promise<TrialResult>): void {
  ifProgram(url, async () => {
    const r = await lose(process.argv.slice(2).map(lossOf), (note) => { console.log(note); });
    console.log(`${r.problems.length} problems`);
    return r.problems.length === 0 ? 0 : 1;
  });
}
