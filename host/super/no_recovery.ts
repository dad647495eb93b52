/**
 * The option `norecovery`: a read-only mount outside the cluster that writes to neither device.
 *
 * It shows the commit that was the latest when it began, with the sync logs replayed in memory.
 * Only that replay needs an allocator, and nothing needs a quorum block or the list of mounts. This
 * client stands in for the server.
 *
 * Nothing keeps other hosts from changing the volume. Metadata blocks are verified against their
 * references, but a data block may then belong to another file. So the super block is read after
 * each data read, and reads fail once it has other trees.
 */
import type { Core } from '../core/core.js';
import type * as F from '../core/format.js';
import { readOnlyDevice } from '../disk/read_only.js';
import { readOfflineSuper } from '../disk/super.js';
import type { Device } from '../env/device.js';
import type { Random } from '../env/random.js';
import type { ClientDeps } from '../mount/client.js';
import { Client } from '../mount/client.js';
import type { Lock } from '../net/messages.js';
import { ScoutfsError, errnoError } from '../observe/errors.js';
import type { Pending } from '../observe/pending.js';
import { statfsOf } from '../server/statfs.js';
import { ReplayedView } from '../server/sync_log_view.js';
import type { OpenVolume } from './volume.js';

/** The volume with its fsynced changes. @param warn is called if some cannot be shown */
export async function replayedVolume<V extends OpenVolume>(vol: V, random: Random,
  warn: (text: string) => void): Promise<V> {
  const view = await ReplayedView.of(vol.metaDevice, vol.metaSuper, random);
  if (view.missing !== null) warn(`fsynced changes may be missing: ${view.missing}`);

  return {
    ...vol, metaDevice: view.meta, dataDevice: view.data(vol.dataDevice), metaSuper: view.sb,
  };
}

export class NoRecoveryClient extends Client {
  constructor(private readonly deps: ClientDeps, private readonly core: Core,
    private readonly vol: OpenVolume) {
    super(deps);
  }

  override start(): void {
    // There is no connection.
  }

  override pending(): Pending[] {
    return [];
  }

  override lock(lock: Lock): void {
    void Promise.resolve().then(() => {
      if (!this.isEnded()) this.deps.handlers.grant(lock);
    });
  }

  override async getRoots(): Promise<F.NetRoots> {
    await this.checkUnchanged();
    return this.vol.metaSuper;
  }

  override getLastSeq(): Promise<number> {
    return Promise.resolve(this.vol.metaSuper.seq);
  }

  override getVolopt(): Promise<F.VolumeOptions> {
    return Promise.resolve(this.vol.metaSuper.volopt);
  }

  override statfs(): Promise<F.NetStatfs> {
    return statfsOf(this.core, () => this.vol.metaSuper);
  }

  /** The data device, with reads that fail if the volume has changed. */
  dataDevice(): Device {
    const { dataDevice } = this.vol;
    return {
      ...readOnlyDevice(dataDevice.path, dataDevice.sizeBytes, () => {
        throw errnoError('EIO', 'a synchronous read cannot be verified');
      }),
      read: async (offset, buf) => {
        await dataDevice.read(offset, buf);
        await this.checkUnchanged();
      },
    };
  }

  protected override call(): Promise<never> {
    return Promise.reject(errnoError('EROFS', 'mounted with norecovery'));
  }

  private async checkUnchanged(): Promise<void> {
    const { metaDevice, metaSuper: first } = this.vol;
    const { sb } = await readOfflineSuper(metaDevice, first.hdr.fsid);
    if (sb.fsRoot.ref.seq === first.fsRoot.ref.seq &&
      sb.logsRoot.ref.seq === first.logsRoot.ref.seq) return;
    throw new ScoutfsError('VOLUME_CHANGED', 'EIO', {
      message: `${metaDevice.path}: the volume has changed since it was mounted with norecovery; ` +
        'unmount it on all other hosts, and mount it again',
    });
  }
}
