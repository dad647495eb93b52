/**
 * The passes and services that the tasks of one agent, or of one `run --once`, work with.
 */
import { Healer } from '../keeper/heal.js';
import { QuotaPass } from '../quota/quota_pass.js';
import type { ReleaseResult } from '../reclaim/release.js';
import { StageService } from '../stage/stage.js';
import type { Stop } from '../stop.js';
import type { Context } from '../store/context.js';
import { POLLS } from '../tuning.js';
import { CallServer } from './call_server.js';
import { CopyPass } from './copy_pass.js';
import type { JobKinds } from './helping.js';
import { Helping } from './helping.js';
import { JobBoard } from './job_board.js';
import { Keeper } from './keeper.js';
import { MismatchPass } from './mismatch_pass.js';
import { MovesPass } from './moves_pass.js';
import { OnlinePass } from './online_pass.js';
import { Pressure } from './pressure.js';
import type { ReportQuery } from './queue_report.js';
import { reportQueue } from './queue_report.js';
import { ReleaseJobs } from './release_jobs.js';
import { releaseNow } from './release_now.js';
import { ReleasePass } from './release_pass.js';
import { serveSplit, serveStage } from './remote_reads.js';
import type { Step } from './remote_writes.js';
import { callBetterHost, serveCopy, serveRelease } from './remote_writes.js';
import { Requests } from './requests.js';
import type { Activity, Roster } from './roster.js';
import { SeqTimes } from './seq_times.js';
import { UnreadFiles } from './release_unread.js';
import { WaiterService } from './waiters.js';

/** Keeps a heartbeat small. The newest backlogs decide what is released. */
const BACKLOGS_MAX = 100;

export class Workers {
  readonly stager: StageService;
  readonly waiters: WaiterService;
  readonly seqTimes: SeqTimes;
  readonly pressure: Pressure;
  readonly requests: Requests;
  readonly board: JobBoard;
  readonly helping: Helping;
  readonly calls: CallServer;
  readonly copy: CopyPass;
  readonly moves: MovesPass;
  readonly online: OnlinePass;
  readonly mismatches: MismatchPass;
  readonly release: ReleasePass;
  readonly quota: QuotaPass;
  readonly healer: Healer;
  readonly keeper: Keeper;
  /** `run --once` has no later chance, so it waits where an agent would come back. */
  readonly isOnce: boolean;
  /** The files that had a lease at the last look. */
  leasedFiles = 0;
  /** The filling of lagging targets that a release has started. It never rejects. */
  filling: Promise<void> | null = null;
  /** The catalogue write that a release needs to free space, and how long copying pauses for it. */
  urgentPart: { ended: Promise<void>; untilMs: number } | null = null;

  /** @param noStage fails the waiters of this mount with ENODATA */
  constructor(readonly ctx: Context, readonly roster: Roster, readonly noStage: boolean) {
    this.isOnce = ctx.mode !== 'agent';
    this.stager = new StageService(ctx, { remembersLines: true });
    const { stager } = this;
    const writePart = (): Promise<object> =>
      this.keeper.writeCatalogue(POLLS.catalogueMin * ctx.tuning.pollMs).then(() => ({}));
    this.waiters = new WaiterService(ctx, stager, noStage ? 'refuse' : 'serve', async () => {
      const lacking = await stager.remote.lacking();
      if (!await callBetterHost(ctx, stager, lacking, { kind: 'catalogue' })) await writePart();
    });
    this.calls = new CallServer(ctx, roster.id, {
      catalogue: writePart, split: (request) => serveSplit(stager, request),
      stage: (request, withdrawn) => serveStage(ctx, stager, request, withdrawn),
      queue: (request) => reportQueue(ctx, this, request as unknown as ReportQuery),
      copy: (request, withdrawn) => serveCopy(ctx, request, withdrawn),
      release: (request, withdrawn) =>
        serveRelease(ctx, stager, request, this.releaseStep(withdrawn)),
    });
    this.seqTimes = new SeqTimes(ctx);
    this.pressure = new Pressure(ctx, this.seqTimes, this.stager);
    this.requests = new Requests(ctx, this.stager, this.pressure);
    const board = this.board = new JobBoard(ctx, roster);
    this.copy = new CopyPass(ctx, this.seqTimes, this.stager, this.requests, this.pressure, board);
    this.moves = new MovesPass(ctx);
    this.online = new OnlinePass(ctx, this.stager);
    this.mismatches = new MismatchPass(ctx, this.stager);
    const jobs = new ReleaseJobs(ctx, board, this.stager, this.pressure);
    const unread = new UnreadFiles(ctx, this.seqTimes, roster, this.requests);
    this.release =
      new ReleasePass(ctx, this.seqTimes, this.stager, roster, this.pressure, jobs, unread);
    const copyJob: JobKinds[string] = (offer, targets) =>
      this.copy.queue.copierFor(targets, offer['small'] === true)
        .foreignJob(offer, (ino) => this.pressure.waitedFor.has(ino));
    this.helping = new Helping(ctx, roster, board,
      { pack: copyJob, segment: copyJob, release: (offer) => jobs.foreignJob(offer) });
    this.quota = new QuotaPass(ctx, (ino) => this.pressure.waitedFor.has(ino));
    this.healer = new Healer(ctx, this.stager);
    this.keeper = new Keeper(ctx);
  }

  get activity(): Activity {
    return {
      stages: !this.noStage, waiters: this.waiters.count, waitMs: this.waiters.longestWaitMs,
      wantedBytes: this.stager.room.wantedBytes, copying: [...this.copy.queue.sharesInRuns],
      backlogs: this.requests.backlogs?.slice(0, BACKLOGS_MAX) ?? [],
      hasQueue: this.waiters.count + this.requests.pending + this.pressure.waitedFor.size > 0,
    };
  }

  /**
   * Releases files for a command. This agent knows which of them the catalogue still describes.
   * @param beforePart can delay a catalogue part
   */
  releaseStep(stop: Stop, beforePart?: () => Promise<void>): Step<ReleaseResult> {
    const { ctx: { clock, state }, keeper, stager: { lines } } = this;
    const writePart = async (): Promise<void> => {
      await beforePart?.();
      stop.check();
      await state.settle(clock);
      await keeper.writeCatalogue(0);
      // At once, before the job reads its next file.
      await lines.catchUp();
    };
    const caller = { stop, writePart, fillTargets: () => keeper.fillCatalogue() };
    return (ctx, stager, batch, onDone) => releaseNow(ctx, stager, batch, onDone, caller);
  }

  /** For a release that a changed ledger holds up, or a target that has missed parts. */
  async catchUpCatalogue(): Promise<void> {
    const names = [...this.release.lagging];
    this.release.lagging.clear();
    if ((await this.ctx.targets.writable(names)).length === 0) return;
    if (this.filling !== null && await this.allLackParts(names)) return;
    await this.writeForRelease(0);
    if (this.isOnce) return this.keeper.fillCatalogue();
    if (this.filling !== null) return;
    // A new target can take hours, and the files that do not need it must be released meanwhile.
    const fill = this.keeper.fillCatalogue();
    // The task `catalogue` repeats a fill that fails later, and reports the error.
    this.filling = fill.catch(() => undefined).then(() => { this.filling = null; });
    await this.ctx.stop.waitFor(fill, this.ctx.tuning.pollMs);
  }

  /** Such targets get no new part, so writing one only prolongs their fill. */
  private async allLackParts(names: readonly string[]): Promise<boolean> {
    const { seq } = await this.ctx.catalogue.coverage();
    const { targets } = await this.ctx.catalogue.survey();
    return names.every((name) => (targets.get(name)?.seq ?? 0n) < seq);
  }

  /** As `Keeper.writeCatalogue`. */
  async writeForRelease(intervalMs: number): Promise<void> {
    const { clock, tuning } = this.ctx;
    const write = this.keeper.writeCatalogue(intervalMs);
    if (this.release.isShortOfSpace) {
      this.urgentPart = { ended: write.catch(() => undefined),
        untilMs: clock.monotonicMs() + POLLS.urgentPart * tuning.pollMs };
    }
    await write.finally(() => { this.urgentPart = null; });
  }

  /** Copying competes with an urgent part for CPU time, and makes the next part larger. */
  async yieldToRelease(): Promise<void> {
    const { ctx: { clock, stop }, urgentPart } = this;
    if (urgentPart === null) return;
    await stop.waitFor(urgentPart.ended, Math.max(0, urgentPart.untilMs - clock.monotonicMs()));
  }
}
