/**
 * A mount in a simulated world: the real client, server and merges, without FUSE, threads
 * or sockets. What the kernel would do is done by `SimKernel` (simkernel.ts).
 */
import type { SuperBlock } from '../../host/core/format.js';
import { mkfs } from '../../host/tools/mkfs.js';
import { readSupers } from '../../host/disk/super.js';
import { markRid } from '../../host/net/rid_mark.js';
import { parseOptions } from '../../host/mount/options.js';
import type { Log } from '../../host/observe/log.js';
import { silentLog } from '../../host/observe/log.js';
import { ControlTree } from '../../host/observe/control.js';
import type { ScoutfsError } from '../../host/observe/errors.js';
import { MountClient } from '../../host/super/mount_client.js';
import { replayedVolume } from '../../host/super/no_recovery.js';
import { refuseOutdatedSyncLog } from '../../host/super/sync_log_guard.js';
import { withTimeout } from '../../host/util/async.js';
import { SimKernel } from './simkernel.js';
import type { SimDevice } from './sim_device.js';
import type { SimHost, SimProcess, SimWorld } from './simworld.js';
import { seededRandom } from './treespace.js';

const MIB = 1024 * 1024;
const GIB = 1024 * MIB;
const PORT = 4000;
/** Options for `check`. By default it sizes its tables for the mounts' reserves, at up to 84 MiB. */
export const SIM_CHECK = { memoryLimitBytes: 8 * MIB };

export interface SimVolume {
  readonly meta: SimDevice;
  readonly data: SimDevice;
  /** Its mounts get `sync_log_data=1`. */
  readonly logsData?: boolean;
}

export interface SimVolumeOptions {
  metaBytes?: number;
  dataBytes?: number;
  /** Hosts 1 .. n get the quorum slots 0 .. n-1. */
  slots?: number;
  zoneBlocks?: number;
  fmtVers?: number;
  syncLog?: boolean;
  logsData?: boolean;
}

/** Makes a volume on two devices of the world, named `meta` and `data`. */
export async function simVolume(world: SimWorld, o: SimVolumeOptions = {}): Promise<SimVolume> {
  const meta = world.addDevice('meta', o.metaBytes ?? 16 * GIB);
  const data = world.addDevice('data', o.dataBytes ?? 16 * GIB);
  const slots = Array.from({ length: o.slots ?? 1 }, (_, nr) =>
    ({ nr, addr: world.host(nr + 1).addr, port: PORT + nr }));
  await world.run(mkfs(meta, data, {
    slots, allowSmallSize: true, syncLog: o.syncLog === true,
    ...(o.zoneBlocks === undefined ? {} : { zoneBlocks: o.zoneBlocks }),
    ...(o.fmtVers === undefined ? {} : { fmtVers: o.fmtVers }),
  }, { clock: world.clock, random: seededRandom(world.seed), remark: () => undefined }));
  meta.flushSync();
  data.flushSync();
  return { meta, data, ...o.logsData === true && { logsData: true } };
}

export interface SimMountOptions {
  /** Its rid lacks the mark, as in an older release. */
  isOld?: boolean;
  /** null: no member. Default: the host's number less one. */
  slotNr?: number | null;
  /** Further mount options. */
  options?: string;
  coreMemoryMb?: number;
  serverMemoryMb?: number;
  mergeMemoryMb?: number;
  /** Merging log trees and scanning for orphans; default true. */
  background?: boolean;
  log?: Log;
}

export class SimMount {
  /** Why the mount gave up by itself: a broken invariant. */
  broken: ScoutfsError | null = null;

  private constructor(readonly process: SimProcess, public client: MountClient,
    readonly kernel: SimKernel, readonly rid: bigint) {}

  /** Mounts. @throws what `mount` would print */
  static async start(host: SimHost, volume: SimVolume, o: SimMountOptions = {}):
  Promise<SimMount> {
    const process = host.start('mount');
    try {
      return await SimMount.startIn(process, host, volume, o);
    } catch (e) {
      process.kill();
      throw e;
    }
  }

  private static async startIn(process: SimProcess, host: SimHost, volume: SimVolume,
    o: SimMountOptions): Promise<SimMount> {
    const { env } = process;
    const metaDevice = await env.openDevice(volume.meta.path);
    const dataDevice = await env.openDevice(volume.data.path);
    const { meta: metaSuper }: { meta: SuperBlock } = await readSupers(metaDevice, dataDevice);
    const slotNr = o.slotNr === undefined ? host.nr - 1 : o.slotNr;
    const options = parseOptions(`metadev_path=meta${
      slotNr === null ? '' : `,quorum_slot_nr=${slotNr}`},${o.options ?? ''}`);
    if (volume.logsData === true) options.syncLogData = 1;
    options.coreMemoryMb = o.coreMemoryMb ?? 16;
    process.rid = markRid(env.random.u64()) ^ (o.isOld === true ? 1n : 0n);
    const broken = (error: ScoutfsError): void => {
      mount.broken ??= error;
      client.force();
    };
    let opened = { options, metaDevice, dataDevice, metaSuper, rid: process.rid };
    if (options.noRecovery) opened = await replayedVolume(opened, env.random, () => undefined);
    else if (metaSuper.syncLog === true) await refuseOutdatedSyncLog(env, opened);
    const client = new MountClient(env, o.log ?? silentLog, {
      ...opened, countCrossings: false,
      memory: {
        serverBytes: (o.serverMemoryMb ?? 16) * MIB, mergeBytes: (o.mergeMemoryMb ?? 16) * MIB,
      },
    }, new ControlTree(), broken);
    const kernel = new SimKernel(client);
    const mount = new SimMount(process, client, kernel, process.rid);
    await client.start().catch(async (e: unknown) => {
      await withTimeout(env.clock, 2000, client.presence.leaveSlot());
      throw e;
    });
    client.attach(kernel);
    if (o.background !== false) client.startBackground();
    return mount;
  }

  /** The normal way down. */
  async unmount(): Promise<void> {
    await this.client.unmount();
    await this.client.destroy();
    this.process.kill();
  }

  /** The process is killed where it is; the devices keep their power. */
  crash(): void {
    this.process.kill();
  }
}
