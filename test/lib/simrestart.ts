/**
 * Restarts the daemon of a simulated mount, in the steps of `Restarter` and `Mount.takeOver`.
 *
 * The process stays, as with execve(2), and gets a new client. Only the encoded state crosses.
 */
import { readSupers } from '../../host/disk/super.js';
import { ControlTree } from '../../host/observe/control.js';
import type { Log } from '../../host/observe/log.js';
import { silentLog } from '../../host/observe/log.js';
import type { NodeTable } from '../../host/fuse/nodes.js';
import { MountClient } from '../../host/super/mount_client.js';
import type { ClientState } from '../../host/super/restart/client_state.js';
import { restoreClient, resumeClient, saveClient } from '../../host/super/restart/client_state.js';
import { Pause } from '../../host/super/restart/pause.js';
import { withTimeout } from '../../host/util/async.js';
import type { Saved } from '../../host/util/saved.js';
import { decodeSaved, encodeSaved } from '../../host/util/saved.js';
import type { SimMount } from './simmount.js';

const STOP_MAX_MS = 15_000;

interface State {
  client: ClientState;
  nodes: Saved<NodeTable>;
}

export interface SimRestartOptions {
  timeoutMs?: number;
  /** How long the new program takes to start. */
  execMs?: number;
  log?: Log;
  /** Called in the tick of the cut. */
  atCut?(): void;
  /** Called when the mount has its new client, before the greeting. */
  restored?(previous: MountClient): void;
}

/** @throws the refusal, after which the mount serves on; or a later error, which kills it */
export async function simRestart(m: SimMount, o: SimRestartOptions = {}): Promise<void> {
  const text = await cut(m, o);
  try {
    await exec(m, o);
    await takeOver(m, decodeSaved(text) as State, o);
  } catch (e) {
    m.crash();
    throw e;
  }
}

async function cut({ client, kernel, process }: SimMount, o: SimRestartOptions): Promise<string> {
  const pause = new Pause({
    clock: process.env.clock, client, volume: kernel.gate, control: null,
    timeoutMs: o.timeoutMs ?? 30_000, refusal: () => null,
  });

  try {
    await pause.requireSafe();
    await pause.shed();
    await pause.requireSafe();
    return await pause.cut(() => {
      o.atCut?.();
      kernel.gate.handOver();
      return encodeSaved({ client: saveClient(client), nodes: kernel.nodes.save(Infinity) });
    });
  } catch (e) {
    pause.resume();
    throw e;
  }
}

async function exec({ client, process }: SimMount, o: SimRestartOptions): Promise<void> {
  const { clock } = process.env;
  await withTimeout(clock, STOP_MAX_MS, Promise.allSettled([client.presence.stop()]));

  // execve(2) ends all threads and timers.
  void client.loops.stop();
  for (const stop of client.presence['stopReplies']) stop();
  for (const thread of process['threads']) thread.kill();
  await clock.sleep(o.execMs ?? 300);
}

async function takeOver(m: SimMount, state: State, o: SimRestartOptions): Promise<void> {
  const { client: previous, client: { vol }, kernel } = m;
  const { meta: metaSuper } = await readSupers(vol.metaDevice, vol.dataDevice);
  const client = new MountClient(m.process.env, o.log ?? silentLog, { ...vol, metaSuper },
    new ControlTree(), (error) => {
      m.broken ??= error;
      client.force();
    });

  m.client = client;
  restoreClient(client, state.client);
  kernel.restore(client, state.nodes);
  client.attach(kernel);
  o.restored?.(previous);

  await client.presence.resume();
  await resumeClient(client);
  kernel.gate.resume();
  client.startBackground();
}
