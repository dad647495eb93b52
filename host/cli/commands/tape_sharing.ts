/**
 * Keeps a host from creating a second index for a tape pool. The locks of the drives are in the
 * index, so a host with another one can rewind a cartridge during a write, which overwrites it.
 *
 * Invariants
 *   - no drive is opened: reading a cartridge for evidence would already do that harm
 *   - a lost index can always be created again. The agents that have shared it report the target as
 *     down, and after a disaster none is running.
 */
import { hostname } from 'node:os';
import type { Heartbeat } from '../../archiver.js';
import { State, borrowMountedVolume, liveHeartbeats } from '../../archiver.js';
import type { Clock } from '../../env/clock.js';
import { listMounts } from '../../env/os/rundir.js';
import { Failure } from '../../tape/errors.js';
import { withTimeout } from '../../util/async.js';
import { printable } from '../../util/text.js';
import { isInteractive, prompt } from '../questions.js';
import type { PoolCall } from './tape_pool.js';

/** A volume whose devices are lost does not respond. */
const VOLUME_TIMEOUT_MS = 10_000;

/** Whether an agent has a drive and an index for the target. */
export function usesPool(agent: Heartbeat, target: string): boolean {
  const isDown = agent.problems.some((problem) =>
    problem.target === target && problem.access === 'read' && problem.kind === 'down');
  const hasDrive = agent.driveless?.includes(target) !== true;
  return Object.hasOwn(agent.targetErrors, target) && hasDrive && !isDown;
}

async function agentsOf(mountPoint: string, clock: Clock): Promise<Heartbeat[]> {
  await using volume = await borrowMountedVolume(mountPoint);
  await using state = await State.open(volume);
  return await liveHeartbeats(state, clock);
}

/** The other hosts whose agents use the target, as the volumes that are mounted here show. */
export async function otherHostsOf(target: string, clock: Clock): Promise<string[]> {
  // A volume need not have an archive.
  const lists = await Promise.all(listMounts().filter(({ alive }) => alive).map(({ mountPoint }) =>
    withTimeout(clock, VOLUME_TIMEOUT_MS, agentsOf(mountPoint, clock).catch(() => null))));
  const users = lists.flatMap((agents) => agents ?? []).filter((agent) => usesPool(agent, target));
  return [...new Set(users.map(({ host }) => host))].filter((host) => host !== hostname());
}

/** @throws unless this host may create the index */
export async function checkNewIndex({ ctx, io }: PoolCall, target: string,
  otherHosts: readonly string[]): Promise<void> {
  const { index, pool } = ctx.config;
  const remedy = 'put that index on a shared file system, and set index in the configuration of ' +
    'all hosts';
  if (otherHosts[0] !== undefined) {
    throw new Failure('down', `the agent on ${printable(otherHosts[0])} uses target ${target} ` +
      `with an index that is not in ${index}, and a second one can destroy cartridges; ${
        remedy}, or stop that agent if the index is lost`);
  }

  // A host outside the cluster, such as that of a drill, sees no agents.
  if (!isInteractive(io)) return;
  const answer = await prompt(io, `This creates an index in ${index}. A second index can destroy ` +
    `cartridges.\nDoes another host still have an index of pool ${pool}? [Y/n]`);
  if (!/^no?$/.test(answer)) throw new Failure('down', `no index was created; ${remedy}`);
}
