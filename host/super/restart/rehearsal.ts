/**
 * The rehearsal of a restart, in a child that runs the new program. It loads what a successor
 * needs, and restores a real state into parts that never start.
 *
 * Invariant: it writes to no device, sends nothing, and has none of the daemon's descriptors.
 */
import { requireSupportedArch } from '../../env/arch.js';
import type { Env } from '../../env/env.js';
import { openFuseDevice } from '../../env/fuse/device.js';
import { FuseSession } from '../../fuse/session.js';
import { parseOptions } from '../../mount/options.js';
import type { KeyRing } from '../../net/key/key_ring.js';
import { ControlTree } from '../../observe/control.js';
import { errnoError } from '../../observe/errors.js';
import { silentLog as log } from '../../observe/log.js';
import { ControlMount } from '../control.js';
import { AgentFile } from '../metrics/agent_file.js';
import { MountClient } from '../mount_client.js';
import { followKeys } from '../mount_keys.js';
import type { OpenVolume } from '../volume.js';
import { HELPER_MEMORY, reopenVolume } from '../volume.js';
import { restoreClient } from './client_state.js';
import type { MountState } from './state.js';

const NO_FD = -1;

/** @throws why this program could not take over */
export async function rehearse(env: Env, optionsText: string, state: MountState): Promise<void> {
  requireSupportedArch();

  const options = parseOptions(optionsText);
  const opened = await reopenVolume(env, options, state.volume);
  const keys = await followKeys(env, log, opened, state.storedKey === true);
  keys?.stop();

  const { session } = restoreUnstarted(env, opened, keys, state);
  if (!session.canHandOver) {
    throw errnoError('EOPNOTSUPP', "it cannot load the module koffi or Node's pipe binding");
  }
  await Promise.all([opened.metaDevice.close(), opened.dataDevice.close()]);
}

export function restoreUnstarted(env: Env, opened: OpenVolume, keys: KeyRing | null,
  state: MountState): { client: MountClient; session: FuseSession; control: ControlMount } {
  const { clock } = env;
  const ignore = (): void => undefined;

  const tree = new ControlTree(state.control.tree);
  const vol = { ...opened, memory: HELPER_MEMORY, countCrossings: false };
  const client = new MountClient(env, log, vol, tree, ignore, keys);
  restoreClient(client, state.client);
  new AgentFile(clock).restore(state.agent);

  const { fs: vfs, ops, caching, fileLocks } = client;
  const session = new FuseSession(
    { device: openFuseDevice(NO_FD), clock, vfs, ops, caching, fileLocks, isDying: () => false },
    { end: ignore, fatal: ignore, log: ignore });
  session.restore(state.session);

  const control = new ControlMount(clock, log, tree, { ...state.control.fuse, fd: NO_FD });
  control.restore(state.control);
  return { client, session, control };
}
