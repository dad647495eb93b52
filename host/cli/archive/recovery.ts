/**
 * What `restore`, `rebuild` and `adopt` share: the targets of a policy, and reading the catalogue
 * from them.
 *
 * Invariant: a catalogue with a gap is used only with `--allow-gaps`, and the command then fails.
 */
import type { CatalogueDeps } from '../../archiver/catalogue/catalogue.js';
import { numberOfId } from '../../archiver/catalogue/part.js';
import { PartStore } from '../../archiver/catalogue/part_store.js';
import { Snapshot } from '../../archiver/catalogue/snapshot.js';
import type { Policy } from '../../archiver/policy.js';
import { parsePolicy } from '../../archiver/policy_parser.js';
import { parseDuration } from '../../archiver/policy_values.js';
import type { Report } from '../../archiver/restore/report.js';
import type { State } from '../../archiver/state.js';
import { nowMs } from '../../archiver/stored.js';
import { readMarker, withMarker } from '../../archiver/targets/marker.js';
import { openTarget } from '../../archiver/targets/open.js';
import type { Target } from '../../archiver/targets/target.js';
import type { Volume } from '../../archiver/volume.js';
import { realTargetIo } from '../../env/archive_io.js';
import { parseDate } from '../../env/calendar.js';
import { timeText } from '../../env/clock.js';
import { realScratch } from '../../env/scratch.js';
import { ScoutfsError, asScoutfsError, errnoError } from '../../observe/errors.js';
import type { Args, CommandIo, OptionSpec } from '../command.js';
import { UsageError } from '../command.js';
import type { Progress } from '../progress.js';
import { printable, startProgress } from '../progress.js';
import { bytesText, counted } from './session.js';

export const AT_OPTION: OptionSpec = { long: 'at', value: 'TIME',
  description: 'Use the catalogue as of this time: 2026-01-31T12:00, @SECONDS, or an age like 2h' };
export const GAPS_OPTION: OptionSpec = { long: 'allow-gaps',
  description: 'Continue if catalogue parts are lost; their changes are then missing' };

/** A time in whole seconds includes that second, so that the output of date(1) does not round. */
export function parseAt(text: string, now: number): number {
  const [, seconds, fraction] = /^@(\d{1,12})(\.\d+)?$/.exec(text) ?? [];
  const time = seconds === undefined ? parseDate(text.trim()) : {
    ms: Math.floor(Number(seconds + (fraction ?? '')) * 1000), hasFraction: fraction !== undefined,
  };
  if (time !== null) return time.ms + (time.hasFraction ? 0 : 999);
  const ageMs = /[a-z]/i.test(text) ? parseDuration(text.replace(/\s*ago$/, '')) : null;
  if (ageMs !== null) return now - ageMs;
  throw new UsageError(`--at '${printable(text)}' must be a date (2026-01-31, `
    + '2026-01-31T12:00:00Z), seconds since 1970 (@1769860800) or an age (2h, 3d)');
}

export const utcText = (ms: number): string =>
  `${timeText({ sec: Math.floor(ms / 1000), nsec: 0 })} UTC`;

export async function storedPolicy(state: State): Promise<Policy> {
  return parsePolicy(Buffer.from(await state.policyText()), 'the stored policy');
}

/** The archive that the targets belong to. */
async function archiveOf(targets: readonly Target[]): Promise<string> {
  const markers = await Promise.allSettled(targets.map(readMarker));
  const ids = new Set(markers.flatMap((m) => m.status === 'fulfilled' ? m.value ?? [] : []));
  const [id, other] = ids;
  if (other !== undefined) {
    throw errnoError('EINVAL', 'the targets of this policy belong to different archives; '
      + 'remove those that you do not mean');
  }
  if (id !== undefined) return id;
  throw errnoError('ENOENT', `no archive found: ${markers.map((m, i) => m.status === 'rejected'
    ? asScoutfsError(m.reason).message : `target ${targets[i]?.name ?? ''} has no marker`)
    .join('; ')}; check the locations in the policy`);
}

export class Recovery implements AsyncDisposable {
  /** With their marker check. */
  targets: Target[] = [];
  store!: PartStore;
  /** Whether a snapshot that was used lacks anything. */
  hasGaps = false;
  private readonly warned = new Set<string>();

  private constructor(private readonly args: Args, private readonly io: CommandIo,
    readonly atMs: number | undefined, readonly progress: Progress) {}

  /** @param archiveId null to take it from the targets */
  static async open(args: Args, io: CommandIo, policy: Policy, archiveId: string | null):
  Promise<Recovery> {
    if (policy.targets.length === 0) throw errnoError('EINVAL', 'the policy has no targets');
    const { clock, random } = io.env;
    const at = args.value('at');
    const atMs = at === undefined ? undefined : parseAt(at, nowMs(clock));
    const recovery = new Recovery(args, io, atMs, await startProgress(process.stderr.isTTY));
    try {
      recovery.targets =
        policy.targets.map((spec) => openTarget(spec, { clock, random, io: realTargetIo }));
      const id = archiveId ?? await archiveOf(recovery.targets);
      recovery.targets = recovery.targets.map((target) => withMarker(target, id));
      recovery.store = await PartStore.list(recovery.targets, id);
      for (const message of recovery.store.unreachable) recovery.warn(message);
      return recovery;
    } catch (e) {
      await recovery[Symbol.asyncDispose]();
      throw e;
    }
  }

  /** A line on standard error that the progress bar does not overwrite. */
  readonly err = (line: string): void => {
    this.io.err(process.stderr.isTTY ? `\r\x1b[K${printable(line)}` : printable(line));
  };

  /** Prints each message once. */
  readonly warn = (message: string): void => {
    if (!this.warned.has(message)) this.err(`warning: ${printable(message)}`);
    if (this.warned.size < 1000) this.warned.add(message);
  };

  deps(volume: Volume): CatalogueDeps {
    const { clock, random } = this.io.env;
    return { volume, clock, random, targets: this.targets, archiveId: this.store.archive,
      log: { warn: this.warn, info: () => undefined } };
  }

  /** The snapshot at `--at`, or of the part `headId`. */
  async load(headId?: string): Promise<Snapshot> {
    const snapshot = await Snapshot.load(this.store, {
      atMs: this.atMs, headId, scratch: realScratch, warn: this.warn,
      progress: (what, done, total, unit) => { this.progress.update(what, done, total, unit); },
    }).catch((e: unknown) => {
      const oldest = this.store.parts[0];
      if (oldest === undefined || oldest.timeMs <= (this.atMs ?? Infinity)) throw e;
      throw errnoError('ENOENT', `the catalogue begins at ${utcText(oldest.timeMs)}; `
        + 'give --at a later time');
    });
    const { chain: { gaps, complete }, invalidLines } = snapshot;
    const flaws = [
      ...gaps.length === 0 ? [] : [`catalogue part ${gaps.map(numberOfId).reverse().join(', ')} is `
        + 'missing or corrupt on all reachable targets'],
      ...invalidLines === 0 ? [] : [`${invalidLines} catalogue lines are invalid`],
      ...complete ? [] : ['the first scan of the volume had not finished'],
    ].join('; ');
    if (flaws === '') return snapshot;
    if (!this.args.flag('allow-gaps')) {
      await snapshot.close();
      throw new ScoutfsError('CATALOGUE_GAP', 'EIO', { message: `${flaws}: make all targets `
        + 'available, choose another time with --at, or accept the loss with --allow-gaps' });
    }
    this.hasGaps = true;
    this.warn(flaws);
    return snapshot;
  }

  [Symbol.asyncDispose](): Promise<void> {
    this.progress.stop();
    for (const target of this.targets) target.close();
    return Promise.resolve();
  }
}

export function catalogueJson({ store }: Recovery, { chain }: Snapshot): object {
  return { part: chain.head.number, time_ms: chain.head.timeMs, gaps: chain.gaps.map(numberOfId),
    complete: chain.complete, unreachable: store.unreachable };
}

export function catalogueText({ chain }: Snapshot): string {
  return `catalogue part ${chain.head.number} of ${utcText(chain.head.timeMs)}`;
}

export function countsText({ counts }: Report): string {
  const { files, directories, other, hard_links: links, unchanged, bytes } = counts;
  return [
    `${counted(files, 'file')} (${bytesText(Number(bytes))})`,
    ...directories > 0 ? [counted(directories, 'directory', 'directories')] : [],
    ...other > 0 ? [counted(other, 'symlink or special file', 'symlinks or special files')] : [],
    ...links > 0 ? [counted(links, 'hard link')] : [],
    ...unchanged > 0 ? [`${unchanged} already there`] : [],
  ].join(', ');
}
