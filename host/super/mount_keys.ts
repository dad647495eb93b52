/**
 * Chooses the cluster key of a mount: the file of `cluster_key`, none, or by default the key on the
 * metadata device (disk/stored_key.ts).
 *
 * Mounts with and without a key cannot communicate. So a volume that lacks a usable key gets one
 * only while it is not in use, and a restarted daemon keeps the choice of its predecessor.
 *
 * Mounts that start together can each write a key, and the device has no compare-and-write. The
 * last writer wins, because every mount follows the block as it would follow a key file.
 *
 * Invariant: nothing that arrives over the network makes a mount give up its key.
 * Spec: cluster-key.md 4.
 */
import { checkNotInUse } from '../disk/in_use.js';
import { readStoredKey, writeStoredKey } from '../disk/stored_key.js';
import { readOfflineSuper } from '../disk/super.js';
import type { Env } from '../env/env.js';
import { ClusterKey, readKeys } from '../net/key/cluster_key.js';
import { KeyRing } from '../net/key/key_ring.js';
import { asScoutfsError, errnoError } from '../observe/errors.js';
import type { Log } from '../observe/log.js';
import type { OpenVolume } from './volume.js';

type KeyEnv = Pick<Env, 'clock' | 'random'>;
type KeyVolume = Pick<OpenVolume, 'options' | 'metaDevice' | 'metaSuper'>;

/** Lets the writes of other starting mounts arrive, so that few mounts begin with a losing key. */
const SETTLE_MS = 200;

async function storedKeys({ metaDevice, metaSuper }: KeyVolume): Promise<ClusterKey[]> {
  const bytes = await readStoredKey(metaDevice, metaSuper.hdr.fsid);
  if (bytes === null) throw errnoError('EIO', `${metaDevice.path}: the stored cluster key is gone`);
  return [new ClusterKey(bytes)];
}

/** A volume whose state cannot be read may be in use. */
async function mayBeInUse({ metaDevice, metaSuper }: KeyVolume): Promise<boolean> {
  try {
    await checkNotInUse(metaDevice, (await readOfflineSuper(metaDevice, metaSuper.hdr.fsid)).sb);
    return false;
  } catch {
    return true;
  }
}

async function storeNewKey(env: KeyEnv, { metaDevice, metaSuper }: KeyVolume): Promise<void> {
  try {
    await writeStoredKey(metaDevice, metaSuper.hdr.fsid, env.random);
    await metaDevice.flush();
  } catch (e) {
    const { errno, message } = asScoutfsError(e);
    throw errnoError(errno, `cannot store a cluster key: ${message}; fix the device, or mount ` +
      'with cluster_key=FILE');
  }
  await env.clock.sleep(SETTLE_MS);
}

/**
 * Stores a key if the volume has no usable one and is not in use.
 * @returns whether the volume has a key @throws EIO if it is in use and its key is corrupt
 */
async function ensureStoredKey(env: KeyEnv, log: Log, vol: KeyVolume): Promise<boolean> {
  const { metaDevice, metaSuper: { hdr: { fsid } } } = vol;
  const read = () => readStoredKey(metaDevice, fsid).catch(asScoutfsError);
  if (await read() instanceof Uint8Array) return true;

  // A mount stores its key before it uses the volume, so the key is read last.
  const isInUse = await mayBeInUse(vol);
  const found = await read();
  if (found instanceof Uint8Array) return true;

  if (!isInUse) {
    await storeNewKey(env, vol);
    if (found === null) log.info('cluster key: stored a new key on the metadata device');
    else log.warn(`cluster key: ${found.message}; stored a new key`);
    return true;
  }

  if (found !== null) {
    throw errnoError('EIO', `${found.message}; to get a new key, unmount the volume on all hosts ` +
      'and mount it again; after a crash, first mount and unmount it with cluster_key=none');
  }
  log.warn('cluster traffic is not authenticated: the volume has no cluster key, and gets one at ' +
    'the first mount after it has been unmounted on all hosts');
  return false;
}

/**
 * Whether a starting mount uses the stored key, which this may create.
 * @throws EIO
 */
export async function choosesStoredKey(env: KeyEnv, log: Log, vol: KeyVolume): Promise<boolean> {
  const { clusterKeyPath, noClusterKey = false, noRecovery } = vol.options;
  if (clusterKeyPath !== null || noClusterKey || noRecovery) return false;
  return ensureStoredKey(env, log, vol);
}

/**
 * Loads the mount's keys, and follows them until the ring is stopped. Writes nothing.
 * @returns null for a mount without a key @throws a one-line error if they cannot be loaded
 */
export async function followKeys({ clock }: KeyEnv, log: Log, vol: KeyVolume,
  usesStoredKey: boolean): Promise<KeyRing | null> {
  const { options: { clusterKeyPath }, metaSuper: { hdr: { fsid } } } = vol;
  if (clusterKeyPath !== null) {
    return KeyRing.follow(clock, () => readKeys(clusterKeyPath), fsid, log);
  }
  return usesStoredKey ? KeyRing.follow(clock, () => storedKeys(vol), fsid, log) : null;
}
