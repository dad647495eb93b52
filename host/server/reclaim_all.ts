/**
 * Reclaims every mount of a private copy of a volume, as a server does after fencing them.
 *
 * A snapshot of a running cluster lists its mounts. A leader that starts on the restored snapshot
 * would wait for them, and then fence their hosts. After this it looks cleanly unmounted.
 */
import { Core } from '../core/core.js';
import type { SuperBlock } from '../core/format.js';
import type { Device } from '../env/device.js';
import type { Env } from '../env/env.js';
import { Counters } from '../observe/counters.js';
import { errnoError } from '../observe/errors.js';
import { silentLog } from '../observe/log.js';
import { Triggers } from '../observe/triggers.js';
import { Commits } from './commit.js';
import { SERVER_OPTIONS, type ServerContext } from './context.js';
import { Finalizer } from './finalize.js';
import { FreeingWorker } from './freeing.js';
import { LogMerges } from './log_merge.js';
import { MountedClients } from './mounted_clients.js';
import { reclaimMount } from './reclaim.js';
import { SrchCompactions } from './srch.js';

const CORE_MEMORY_BYTES = 128 * 1024 * 1024;

/**
 * @param meta the copy, whose super block is `sb`
 * @throws the errors of corrupt trees; the copy is then at some commit in between
 */
export async function reclaimAll(env: Pick<Env, 'clock' | 'random'>, meta: Device, data: Device,
  sb: SuperBlock, memoryBytes = CORE_MEMORY_BYTES): Promise<void> {
  const core = new Core(env.random, { memoryBytes });
  core.setVolume(meta, sb.hdr.fsid, sb.totalMetaBlocks);
  const counters = new Counters();
  const reservedBlocks = (): number => 0;
  const commits = new Commits({
    core, device: meta, counters, reservedBlocks, reusesFirst: true, failed: () => undefined,
  }, sb);
  const mounted = new MountedClients(core, commits);
  const s: ServerContext = {
    core, metaDevice: meta, dataDevice: data, commits, mounted, clock: env.clock, log: silentLog,
    counters, options: SERVER_OPTIONS, triggers: new Triggers(), reservedBlocks,
    knowsGrowth: () => null,
    send: () => { throw errnoError('ENOTCONN'); },
  };
  const freeing = new FreeingWorker(s);
  await freeing.stop();
  const parts = {
    locks: { reclaim: () => undefined }, omap: { remove: () => undefined },
    finalizer: new Finalizer(s), srch: new SrchCompactions(s), merges: new LogMerges(s, freeing),
  };
  for (const { rid } of await mounted.list()) await reclaimMount(s, parts, rid);
}
