/**
 * The archive's own measure of time, which decides together with the wall clock that `keep` has
 * passed. It adds up the uptime of the hosts on which the manager runs, so setting a clock does not
 * move it, and time during which no such host was up is not counted.
 *
 *   state: arc.elapsed   {boots: [[BOOT, uptime, wall, count], ...], jump}
 *
 * `boots` has the last reading of each recent boot of a host; the last one is the writer's.
 *
 * Invariant: between two readings the count grows by at most the uptime of one host between them.
 */
import type { Clock } from '../../env/clock.js';
import type { Fields } from '../../observe/archive/stored.js';
import { countOf, encodeJson, fieldsOf, nowMs, textOf } from '../../observe/archive/stored.js';
import type { Log } from '../../observe/log.js';
import { STATE_FILE } from '../volume/state_paths.js';
import type { Inode, Volume } from '../volume/volume.js';
import { getJson } from '../volume/volume.js';
import { list, tuple } from './decoders.js';
import { ON_STATE } from './xattrs.js';

const NAME = ON_STATE.elapsed.xattr;
const BOOTS_MAX = 64;
const DAY_MS = 86_400_000;
/** Smaller differences between clocks are normal. */
const TOLERANCE_MS = 60_000;
const DRIFT = 0.001;
/** After a reboot, a longer gap is more likely a wrong clock than an outage. */
const OUTAGE_MAX_MS = 7 * DAY_MS;
/** How long `status` shows a jump. */
const REPORTED_MS = DAY_MS;

export interface Uptime {
  /** Identifies one boot of one host. */
  boot: string;
  ms: number;
}

export interface ClockJump {
  /** Negative if the clock went back. */
  byMs: number;
  /** Counted time since then. */
  ageMs: number;
}

export interface Elapsed {
  ms: number;
  /** The latest jump of a wall clock, if it is recent. */
  jump: ClockJump | null;
}

export interface ElapsedDeps {
  volume: Volume;
  clock: Pick<Clock, 'now'>;
  uptime(): Uptime;
  log: Pick<Log, 'warn'>;
}

type Reading = readonly [boot: string, uptimeMs: number, wallMs: number, ms: number];

interface Stored {
  boots: Reading[];
  jump: { byMs: number; ms: number } | null;
}

export function jumpText({ byMs }: Pick<ClockJump, 'byMs'>): string {
  const sec = Math.round(Math.abs(byMs) / 1000);
  const amount = sec < 7200 ? `${sec} s` : sec < 172_800 ? `${Math.round(sec / 3600)} hours`
    : `${Math.round(sec / 86_400)} days`;
  return `the clock has jumped ${byMs < 0 ? 'back' : 'ahead'} by ${amount}, which does not count `
    + "towards 'keep': check the time on all hosts";
}

function decode(f: Fields | null): Stored {
  const jump = f?.['jump'] == null ? null : fieldsOf(f['jump'], NAME);
  return {
    boots: list(tuple(textOf, countOf, countOf, countOf))(f?.['boots'] ?? [], NAME),
    jump: jump && { byMs: Number(jump['byMs']), ms: countOf(jump['ms'], NAME) },
  };
}

/** How much time has certainly passed since the last reading, and by how much the clock is off. */
function measure(boots: readonly Reading[], up: Uptime, wallMs: number):
{ passedMs: number; byMs: number } {
  const last = boots.at(-1);
  if (last === undefined) return { passedMs: 0, byMs: 0 };
  const [, , lastWallMs, lastMs] = last;
  const gapMs = wallMs - lastWallMs;
  const own = boots.find(([boot, uptimeMs]) => boot === up.boot && uptimeMs <= up.ms);
  if (own === undefined) {
    return { passedMs: 0, byMs: gapMs < -TOLERANCE_MS || gapMs > OUTAGE_MAX_MS ? gapMs : 0 };
  }
  const [, uptimeMs, ownWallMs, ownMs] = own;
  const upMs = up.ms - uptimeMs;
  const driftMs = wallMs - ownWallMs - upMs;
  const byMs = Math.abs(driftMs) > TOLERANCE_MS + DRIFT * upMs ? driftMs : 0;
  if (own === last) return { passedMs: upMs, byMs };
  if (byMs !== 0) return { passedMs: 0, byMs };
  // Other hosts have counted a part of this host's uptime already.
  return { passedMs: Math.max(0, Math.min(gapMs, upMs - (lastMs - ownMs))),
    byMs: gapMs < -TOLERANCE_MS ? gapMs : 0 };
}

async function advanced(d: ElapsedDeps, file: Inode | null, atLeastMs: number):
Promise<{ stored: Stored; elapsed: Elapsed; byMs: number }> {
  const { boots, jump: before } = decode(file && await getJson(file, NAME));
  const [{ boot, ms: uptimeMs }, wallMs] = [d.uptime(), nowMs(d.clock)];
  const up = { boot, ms: Math.floor(uptimeMs) };
  const { passedMs, byMs } = measure(boots, up, wallMs);
  const ms = Math.max(atLeastMs, (boots.at(-1)?.[3] ?? 0) + passedMs);
  const jump = byMs !== 0 ? { byMs, ms } : before && ms - before.ms < REPORTED_MS ? before : null;
  const others = boots.filter(([other]) => other !== boot).slice(-BOOTS_MAX);
  return {
    stored: { boots: [...others, [boot, up.ms, wallMs, ms]], jump }, byMs,
    elapsed: { ms, jump: jump && { byMs: jump.byMs, ageMs: ms - jump.ms } },
  };
}

/** The count as of now. Changes nothing. */
export async function readElapsed(d: ElapsedDeps): Promise<Elapsed> {
  await using file = await d.volume.openPath(STATE_FILE);
  return (await advanced(d, file, 0)).elapsed;
}

/**
 * Adds the time since the last call, and logs a jump of the clock.
 * @param atLeastMs an earlier result, from which the count continues if `state` was lost
 */
export async function recordElapsed(d: ElapsedDeps, atLeastMs: number): Promise<Elapsed> {
  await using file = await d.volume.openPath(STATE_FILE);
  const { stored, elapsed, byMs } = await advanced(d, file, atLeastMs);
  if (byMs !== 0) d.log.warn(jumpText({ byMs }));
  await file?.setXattr(NAME, encodeJson(stored));
  return elapsed;
}
