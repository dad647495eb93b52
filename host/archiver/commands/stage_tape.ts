/**
 * The files of `archive stage` that have data on tape. They are collected during the whole walk,
 * and then staged container by container, in tape order.
 *
 * Invariant: it reports no file as staged or failed. The command then stages the same files as it
 * does all others, which reads only what is still offline.
 */
import { Gate } from '../../util/async.js';
import { Rows } from '../spill/rows.js';
import type { StageService } from '../stage/stage.js';
import type { Need } from '../stage/stage_plan.js';
import { offlineBytesOf } from '../stage/stage_plan.js';
import { containerOfKey } from '../state/ledger.js';
import type { Segment } from '../state/record.js';
import type { Context } from '../store/context.js';
import type { TapeCopies } from '../store/fetch.js';
import type { Located, Medium } from '../store/tape_order.js';
import { TapeOrder } from '../store/tape_order.js';
import { POLLS } from '../tuning.js';
import { StageRoom } from './stage_room.js';

/** For one container that finds no room. */
const ATTEMPTS_MAX = 3;
/** A release makes room for about this many containers, because the drive stops during it. */
const AHEAD_FACTOR = 16;

interface File {
  path: Buffer;
  ino: bigint;
  offlineBytes: number;
  segments: readonly Segment[];
}

interface Job {
  readonly inos: ReadonlySet<bigint>;
  noRoom: string | null;
}

export class TapeStage<F extends File> implements AsyncDisposable {
  private order: TapeOrder;
  private readonly files: Rows<[], F>;
  private readonly tapeCopyOf: TapeCopies;
  private readonly room: StageRoom;
  private readonly turns = new Gate(1);
  private readonly reported = new Set<string>();
  /** What the containers in work need. */
  private activeBytes = 0;
  private leftBytes = 0;

  constructor(private readonly ctx: Context, private readonly stager: StageService,
    private readonly job: Job) {
    this.order = new TapeOrder(ctx, ctx.spill);
    this.files = new Rows(ctx.spill);
    this.tapeCopyOf = stager.fetcher.tapeCopies();
    this.room = new StageRoom(ctx, stager, job.inos);
  }

  /** Keeps the files that have data on tape. @returns the others */
  async take(files: readonly F[]): Promise<F[]> {
    const others: F[] = [];
    for (const file of files) {
      let isOnTape = false;
      for (const segment of file.segments) {
        const copy = await this.tapeCopyOf(segment);
        if (copy === null) continue;
        await this.order.add(copy, String(file.ino));
        isOnTape = true;
      }
      if (!isOnTape) {
        others.push(file);
        continue;
      }
      this.leftBytes += file.offlineBytes;
      await this.files.add([], { ...file, segments: [], needs: null });
    }
    return others;
  }

  /** Waits for absent cartridges after it has read the others. @returns the files that it kept */
  async *run(): AsyncGenerator<F> {
    const { ctx } = this;
    for (let isFirst = true; !this.order.isEmpty; isFirst = false) {
      await using round = this.order;
      this.order = new TapeOrder(ctx, ctx.spill);
      await round.forEachMedium((medium) => this.read(medium, isFirst && medium.name !== ''));
      if (this.hasPostponed()) await ctx.stop.sleep(POLLS.keeper * ctx.tuning.pollMs);
      ctx.stop.check();
    }
    yield* this.files.drain();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.order[Symbol.asyncDispose]();
    await this.files[Symbol.asyncDispose]();
  }

  private hasPostponed(): boolean {
    return !this.order.isEmpty;
  }

  /**
   * @param mayLeave at the first container that has to wait. An absent cartridge would otherwise
   * delay the others by a program start for each of its thousands of containers.
   */
  private read(medium: Medium, mayLeave: boolean): Promise<void> {
    let isLeft = false;
    return medium.read(async (object) => {
      const waiting = isLeft ? object.items : await this.stage(object);
      isLeft ||= mayLeave && waiting.length > 0;
      for (const item of waiting) await this.turns.run(() => this.order.add(object, item));
    });
  }

  /** @returns the items that wait for a target or cartridge */
  private async stage(object: Located): Promise<string[]> {
    const [{ ctx, stager }, waiting] = [this, [] as string[]];
    let inos = [...new Set(object.items)].map(BigInt);
    for (let attempt = 0; attempt < ATTEMPTS_MAX && inos.length > 0; attempt++) {
      // One at a time, so that the requests start in tape order.
      const needs = await this.turns.run(() => this.prepare(object, inos));
      const results = await stager.stage(needs, { purpose: 'command', position: object.position })
        .finally(() => { this.activeBytes -= offlineBytesOf(needs); });
      const full = new Set<bigint>();
      for (const [{ ino }, result] of results) {
        if (result.outcome !== 'retry') continue;
        if (result.cause === 'data full') full.add(ino);
        if (result.waitsFor === undefined) continue;
        const { reason } = result;
        if (!this.reported.has(reason)) ctx.log.warn(`waiting (Ctrl-C is safe): ${reason}`);
        this.reported.add(reason);
        waiting.push(String(ino));
      }
      inos = this.job.noRoom === null ? [...full] : [];
    }
    return waiting;
  }

  /** Makes room before the request, which would otherwise have to be repeated. */
  private async prepare({ key }: Located, inos: readonly bigint[]): Promise<Need[]> {
    const needs = await this.stager.needsIn(containerOfKey(key) ?? 0n, inos);
    const { job, ctx: { stop, tuning, volume } } = this;
    const bytes = offlineBytesOf(needs);
    const goalBytes = Math.min(AHEAD_FACTOR * bytes, Math.max(bytes, this.leftBytes));
    this.leftBytes -= bytes;
    while (job.noRoom === null && this.activeBytes + bytes > (await volume.space()).freeBytes) {
      stop.check();
      if (this.activeBytes > 0) await stop.sleep(tuning.waiterIdlePollMs);
      else job.noRoom = await this.room.make(bytes, { inos, bytes: goalBytes });
    }
    this.activeBytes += bytes;
    return needs;
  }
}
