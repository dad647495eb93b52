/**
 * The control file `archive_agent`: keeps the last report of this mount's archive agent.
 *
 * Invariant: the figures of an agent that has stopped reporting are never shown as current.
 */
import type { AgentReport } from '../../observe/archive/agent_report.js';
import { REPORT_VALID_MS, parseReport } from '../../observe/archive/agent_report.js';
import type { Clock } from '../../env/clock.js';
import type { ControlFile } from '../../observe/control.js';
import type { Saved } from '../../util/saved.js';

export class AgentFile implements ControlFile {
  /** A report with 32 targets has about 6 KiB. */
  readonly bytesMax = 16_384;
  private last: { report: AgentReport; atMs: number } | null = null;

  constructor(private readonly clock: Clock) {}

  /** The report as text, because each release parses it in its own way. */
  save(): { text: string; ageMs: number } | null {
    const { last, clock } = this;
    return last && { text: JSON.stringify(last.report), ageMs: clock.monotonicMs() - last.atMs };
  }

  restore(state: Saved<AgentFile>): void {
    if (state === null) return;
    this.last = { report: parseReport(state.text), atMs: this.clock.monotonicMs() - state.ageMs };
  }

  get hasReport(): boolean {
    return this.last !== null;
  }

  /** It outlasts the agent, so that no file is opened for a read that its successor will fail. */
  get refusesStaging(): boolean {
    return this.last?.report.stages === false;
  }

  /** null if no agent has run on this mount */
  get report(): AgentReport | null {
    if (this.last === null) return null;
    const { report, atMs } = this.last;
    return report.running && this.clock.monotonicMs() - atMs < REPORT_VALID_MS ? report
      : { ...report, running: false, failingLoops: 0, tasks: [], targets: [], volume: null };
  }

  read(): string {
    const { report } = this;
    return report === null ? '' : `${JSON.stringify(report)}\n`;
  }

  /** Of two running agents only the newer counts, so that counters do not alternate. */
  write(text: string): void {
    const [report, current] = [parseReport(text), this.report];
    if (current?.running === true && current.startedMs > report.startedMs) return;
    this.last = { report, atMs: this.clock.monotonicMs() };
  }
}
