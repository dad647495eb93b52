/**
 * The decisions of `pressure.ts`: its state, when it gives up, and what it promises to writers.
 *
 *   state      meaning                                     once no demand is left
 *   off        `after` and `stay` apply
 *   stagers    only stagers have waited since `off`        off
 *   writers    a writer has waited, and a demand is open   draining, or off as below
 *   draining   no demand is open, and release continues    off at the goal, or on giving up
 *
 * Stagers alone never lead to `draining`, which would release what was just staged.
 *
 * Invariant: all functions are pure. They read no clock, volume or target.
 */
import type { SpaceDemand, SpacePromise } from '../../observe/archive/space_protocol.js';
import { ALL_SEQS } from '../../observe/archive/space_protocol.js';
import type { Space } from '../volume/volume.js';

const RESERVE_SHARE_MIN = 1 / 64;
const RESERVE_SHARE_MAX = 1 / 16;
const RESERVE_BYTES_MAX = 16 * 2 ** 30;
/** Before a release, healthy targets get the time to store a container and a catalogue part. */
const HEALTHY_STEPS = 2;
/** In units of `tuning.pollMs`: how long writers wait, without progress, for a file's close. */
const CLOSE_POLLS = 30;

export type PressureState = 'off' | 'stagers' | 'writers' | 'draining';
/** Whether releases can meet the demands, possibly after files are closed. */
export type Outlook = 'enough' | 'after close' | 'too little';
/** A writer's demand has no `stageBytes`. */
type Demands = readonly Pick<SpaceDemand, 'seq' | 'stageBytes'>[];

/** The demands that a survey has found impossible to meet. */
export interface Shortfall {
  /** Writers whose demand has at most this `seq` get ENOSPC; 0 if all keep waiting. */
  readonly exhaustedSeq: bigint;
  /** No release can meet a stager's demand now. Writers must not wait with it for a close. */
  readonly isStageBlocked: boolean;
}

export const NO_SHORTFALL: Shortfall = { exhaustedSeq: 0n, isStageBlocked: false };

export interface PressureFacts {
  state: PressureState;
  demands: Demands;
  space: Space;
  /** `release.low` and `release.high`, as used shares of the device. */
  watermarks: { low: number; high: number };
  shortfall: Shortfall;
  /** See `hasStalled`. Always false in the state `off`. */
  isStalled: boolean;
}

export interface Survey {
  outlook: Outlook;
  /** At the start of the survey, as are `committedSeq` and `wasProgressing`. */
  demands: Demands;
  committedSeq: bigint;
  wasProgressing: boolean;
  /** From the latest progress to the start of the survey, in units of `tuning.pollMs`. */
  idlePolls: number;
}

export interface Idleness {
  /** Since the last progress. */
  idleMs: number;
  /** The part of that time in which a target, the copy task or the release task was failing. */
  failingMs: number;
  isFailing: boolean;
  /** `release.wait` */
  waitMs: number;
  /** The time that a target may need for one object. */
  stepLimitMs: number;
}

/** The space that writers leave for staging. It stays above the high watermark. */
function reserveBytesOf({ space, watermarks }: PressureFacts): number {
  const wantedShare = (1 - watermarks.high) / 2;
  const share = Math.min(RESERVE_SHARE_MAX, Math.max(RESERVE_SHARE_MIN, wantedShare));
  return Math.floor(Math.min(RESERVE_BYTES_MAX, space.totalBytes * share));
}

function stageBytesOf({ demands }: PressureFacts): number {
  return Math.max(0, ...demands.map((demand) => demand.stageBytes));
}

/** The free space that meets the demands. */
export function neededBytesOf(facts: PressureFacts): number {
  return Math.max(reserveBytesOf(facts), stageBytesOf(facts));
}

/** The free space at which release stops. */
export function goalBytesOf(facts: PressureFacts): number {
  const lowWatermarkBytes = facts.space.totalBytes * (1 - facts.watermarks.low);
  return Math.max(lowWatermarkBytes, 2 * reserveBytesOf(facts) + stageBytesOf(facts));
}

export function nextState(facts: PressureFacts): PressureState {
  const { state, demands, space, shortfall, isStalled } = facts;
  const hadWriters = state === 'writers' || state === 'draining';
  if (demands.some((demand) => demand.stageBytes === 0)) return 'writers';
  if (demands.length > 0) return hadWriters ? 'writers' : 'stagers';
  if (!hadWriters) return 'off';

  const hasGivenUp = shortfall.exhaustedSeq > 0n || isStalled;
  return hasGivenUp || space.freeBytes >= goalBytesOf(facts) ? 'off' : 'draining';
}

/** Whether the agent gives up for all writers, for lack of progress. */
export function hasStalled({ idleMs, failingMs, isFailing, waitMs, stepLimitMs }: Idleness):
boolean {
  if (isFailing && failingMs >= waitMs) return true;
  return idleMs - failingMs >= Math.max(waitMs, HEALTHY_STEPS * stepLimitMs);
}

function isWorthWaiting({ outlook, wasProgressing, idlePolls }: Survey): boolean {
  if (wasProgressing) return true;
  if (outlook === 'after close') return idlePolls <= CLOSE_POLLS;
  return outlook !== 'too little';
}

/** @param facts at the end of the survey */
export function shortfallOf(facts: PressureFacts, survey: Survey): Shortfall {
  if (facts.state === 'off') return NO_SHORTFALL;

  const isStageBlocked = stageBytesOf(facts) > 0 && survey.outlook !== 'enough';
  if (isWorthWaiting(survey)) return { exhaustedSeq: 0n, isStageBlocked };

  // Only the writers that this survey knew of: their files were not counted.
  let exhaustedSeq = 1n;
  for (const { seq } of survey.demands) {
    if (seq > exhaustedSeq && seq <= survey.committedSeq) exhaustedSeq = seq;
  }
  return { exhaustedSeq, isStageBlocked };
}

export function promisedTerms(facts: PressureFacts):
Pick<SpacePromise, 'reserveBytes' | 'exhaustedSeq'> {
  const { shortfall, isStalled } = facts;
  const exhaustedSeq = isStalled ? ALL_SEQS : shortfall.exhaustedSeq;

  // When a reader cannot be served anyway, writers may finish: their files can then be released.
  const canStage = exhaustedSeq === 0n && !shortfall.isStageBlocked;
  const stageBytes = canStage ? stageBytesOf(facts) : 0;
  return { reserveBytes: reserveBytesOf(facts) + stageBytes, exhaustedSeq };
}
