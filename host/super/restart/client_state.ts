/**
 * What the client side of a mount carries across a restart. Caches, cluster locks and the
 * transaction do not cross.
 *
 * Invariant: it is restored before the greeting, after which the leader may ask for open maps and
 * file locks at once.
 */
import { DATA_FILL_BLOCKS } from '../../disk/data_fill.js';
import { NUMBER_OPTIONS, changeOption } from '../../mount/options.js';
import type { Saved } from '../../util/saved.js';
import type { MountClient } from '../mount_client.js';

export interface ClientState {
  connection: Saved<MountClient['client']>;
  openMap: Saved<MountClient['openMap']>;
  fileLocks: Saved<NonNullable<MountClient['fileLocks']>> | null;
  fs: Saved<MountClient['fs']>;
  spaceWaits: Saved<MountClient['spaceWaits']>;
  corruption: Saved<MountClient['corruption']>;
  liveOptions: [name: string, value: string][];
  compactDelayMs: number;
  dumpSec: number | null;
}

export function saveClient(c: MountClient): ClientState {
  // 0.7.0 refuses a state that names this option, so its default is implied.
  const isImplied = (key: string): boolean => key === 'serverDataFillTargetBlocks'
    && c.vol.options[key] === DATA_FILL_BLOCKS.def;
  const live = NUMBER_OPTIONS.filter((spec) => spec.live && !isImplied(spec.key));
  return {
    connection: c.client.save(),
    openMap: c.openMap.save(),
    fileLocks: c.fileLocks?.save() ?? null,
    fs: c.fs.save(),
    spaceWaits: c.spaceWaits.save(),
    corruption: c.corruption.save(),
    liveOptions: live.map(({ name, key }) => [name, String(c.vol.options[key])]),
    compactDelayMs: c.loops.compactDelayMs,
    dumpSec: c.holdFiles.dumpSec,
  };
}

/** For a client that has not started. It sends and writes nothing. */
export function restoreClient(c: MountClient, state: ClientState): void {
  c.client.restore(state.connection);
  c.openMap.restore(state.openMap);
  if (state.fileLocks !== null) c.fileLocks?.restore(state.fileLocks);
  c.fs.restore(state.fs);
  c.spaceWaits.restore(state.spaceWaits);
  c.corruption.restore(state.corruption);

  c.vol.options.serverDataFillTargetBlocks = DATA_FILL_BLOCKS.def;
  for (const [name, value] of state.liveOptions) changeOption(c.vol.options, name, value);
  c.loops.compactDelayMs = state.compactDelayMs;
  c.holdFiles.dumpSec = state.dumpSec;
}

/** Greets the leader, and takes up the carried work. Call `presence.resume` first. */
export async function resumeClient(c: MountClient): Promise<void> {
  await c.join();
  await c.spaceWaits.resume();
  c.fs.removals.resume();
  void c.fs.atimes?.store();
}
