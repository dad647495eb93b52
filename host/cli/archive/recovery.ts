/**
 * What the commands `restore`, `rebuild` and `adopt` share: their options, the real effects of a
 * `Recovery`, and the parts of their output.
 */
import { readPolicyOrKit } from '../../admin/archive/kit_file.js';
import type { ToolIo } from '../../admin/io.js';
import type { Kit } from '../../admin/kit/kit_format.js';
import type { CatalogueFacts } from '../../admin/operations/catalogue_facts.js';
import { openKitTargets } from '../../admin/operations/host.js';
import type { OldPolicyOptions } from '../../admin/operations/old_policy.js';
import { ACCEPT_OLD_POLICY, OLD_POLICY } from '../../admin/operations/old_policy.js';
import type { Chain, PartName, RecoveryEffects, RecoveryOptions } from '../../archiver.js';
import { Recovery, numberOfId, openTarget, parseDuration } from '../../archiver.js';
import { realPipeline } from '../../env/pipeline/real.js';
import { nowMs } from '../../observe/archive/stored.js';
import { realTargetIo } from '../../env/archive_io.js';
import { realCodecIo } from '../../env/codec_io.js';
import { parseDate } from '../../env/calendar.js';
import { realScratch } from '../../env/scratch.js';
import { printable } from '../../util/text.js';
import type { Args, CommandIo, OptionSpec } from '../command.js';
import { UsageError } from '../command.js';
import { startProgress } from '../progress.js';

export const AT_OPTION: OptionSpec = { long: 'at', value: 'TIME',
  description: 'Use the catalogue as of this time: 2026-01-31T12:00, @SECONDS, or an age like 2h' };
export const CONSISTENT_OPTION: OptionSpec = { long: 'consistent',
  description: 'Skip copies that were made while their file was changing, and use earlier ones' };
export const GAPS_OPTION: OptionSpec = { long: 'allow-gaps',
  description: 'Continue if catalogue parts are lost; their changes are then missing' };
export const ADOPT_GAPS_OPTION: OptionSpec = { ...GAPS_OPTION,
  description: 'Continue if catalogue parts are lost or a target is unreachable, although changes '
    + 'can then be missing, and if files could not be checked for reused blocks' };
export const UNVERIFIED_OPTION: OptionSpec = { long: 'keep-unverified',
  description: "Leave files without a checksum in place, although they may hold another user's "
    + 'data' };

export const INTERIM_ADVICE = 'Nothing that this volume has inherited is deleted. If the original '
  + "volume is gone for good, run 'scoutfs archive takeover'.";

export function tipsJson(tips: readonly PartName[]): object[] {
  return tips.map(({ number, timeMs }) => ({ part: number, time_ms: timeMs }));
}

/** A time in whole seconds includes that second, so that the output of date(1) does not round. */
export function parseAt(text: string, now: number, name = '--at'): number {
  const [, seconds, fraction] = /^@(\d{1,12})(\.\d+)?$/.exec(text) ?? [];
  const time = seconds === undefined ? parseDate(text.trim()) : {
    ms: Math.floor(Number(seconds + (fraction ?? '')) * 1000), hasFraction: fraction !== undefined,
  };
  if (time !== null) return time.ms + (time.hasFraction ? 0 : 999);
  const ageMs = /[a-z]/i.test(text) ? parseDuration(text.replace(/\s*ago$/, '')) : null;
  if (ageMs !== null) return now - ageMs;
  throw new UsageError(`${name} '${printable(text)}' must be a date (2026-01-31, `
    + '2026-01-31T12:00:00Z), seconds since 1970 (@1769860800) or an age (2h, 3d)');
}

/** @param kit its keys are used in place of the host's, and stay in memory */
export function recoveryEffects(io: ToolIo, kit?: Kit): RecoveryEffects {
  const givenFiles = new Map(kit?.files.map(({ name, text }) => [name, text]));
  const readSecret = async (path: string): Promise<string> =>
    givenFiles.get(path) ?? await realCodecIo.readSecret(path);
  const { clock, random } = io.env;
  return {
    clock, random, scratch: realScratch, progress: startProgress(process.stderr.isTTY),
    openTarget: (spec) => openTarget(spec, { clock, random, io: { ...realTargetIo, givenFiles } }),
    codec: { ...realCodecIo, readSecret }, pipeline: realPipeline,
    err: (line) => { io.err(printable(line)); },
  };
}

export function recoveryOptions(args: Args, io: CommandIo):
Pick<RecoveryOptions, 'atMs' | 'allowGaps' | 'onlyConsistent'> {
  const at = args.value('at');
  return {
    atMs: at === undefined ? undefined : parseAt(at, nowMs(io.env.clock)),
    allowGaps: args.flag('allow-gaps'),
    onlyConsistent: args.flag('consistent'),
  };
}

export function oldPolicyOptions(args: Args): OldPolicyOptions {
  return args.flag(OLD_POLICY.long) ? ACCEPT_OLD_POLICY : {};
}

/** Opens the targets of a policy file or a recovery kit. It changes nothing on this host. */
export function openRecoveryFrom(args: Args, io: CommandIo, path: string): Promise<Recovery> {
  const { policy, kit } = readPolicyOrKit(path, io);
  const options = recoveryOptions(args, io);

  return kit === null ? Recovery.open(recoveryEffects(io), policy, null, options)
    : openKitTargets(recoveryEffects(io, kit), kit, options);
}

export function catalogueJson({ unreachable, mayBeStale }: CatalogueFacts,
  { chain }: { chain: Chain }): object {
  return { part: chain.head.number, time_ms: chain.head.timeMs, gaps: chain.gaps.map(numberOfId),
    complete: chain.complete, unreachable, may_be_stale: mayBeStale };
}
