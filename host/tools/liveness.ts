/**
 * Detects a live mount on another host before a command overwrites its devices. A crashed mount
 * leaves the same records as a live one (disk/in_use.ts), so only activity counts:
 *
 *   a reply to a probe                 our mounts, on either device (disk/probe_block.ts)
 *   a changed super or quorum block    any commit or election; upstream commits even when idle
 *
 * Invariants
 *   - the network is not used: a connection without a valid greeting stops upstream's server
 *     (net.md 10), and a reply could not distinguish a volume from its copy
 *   - each device is judged by its own super block, whichever argument it is
 *   - the probed block gets its previous contents back
 */
import type { SuperBlock } from '../core/format.js';
import { newBlock } from '../disk/block.js';
import { BroadcastProbe } from '../disk/broadcast_probe.js';
import { MODULE_SILENCE_MS, PROBE_OFFSET, PROBE_POLL_MS, isProbe } from '../disk/probe_block.js';
import { isMetaSuper, readOfflineSuper } from '../disk/super.js';
import type { Device } from '../env/device.js';
import { isMarkedRid } from '../net/rid_mark.js';
import { ScoutfsError, asScoutfsError } from '../observe/errors.js';
import { Exclusion } from './exclusion.js';
import type { ExclusionEnv } from './exclusion.js';
import { checkNotInUse, recordedMembers } from '../disk/in_use.js';

const REPLY_WAIT_MS = 3 * PROBE_POLL_MS;
/** Longer than the commit interval and the default heartbeat timeout, both 10 s. */
const COMMIT_WAIT_MS = 12_000;
const CHECK_MS = 100;

/** How long the mounts that a metadata device records may be silent; 0 if it records none. */
async function silenceMsOf(meta: Device, sb: SuperBlock): Promise<number> {
  if (await checkNotInUse(meta, sb).then(() => true, () => false)) return 0;

  const areOurs = await recordedMembers(meta, sb).then((r) => r.every(isMarkedRid), () => false);
  if (!areOurs) return MODULE_SILENCE_MS;
  // Our mounts of all releases lock an image file that they use.
  return meta.isBlockDevice ? COMMIT_WAIT_MS : REPLY_WAIT_MS;
}

/** The devices that may be mounted, and how long to wait for a sign of life. */
async function suspectsAmong(devices: readonly Device[]):
Promise<{ dev: Device; waitMs: number }[]> {
  const found: { dev: Device; sb: SuperBlock; waitMs: number }[] = [];
  for (const dev of devices) {
    const { sb } = await readOfflineSuper(dev).catch(() => ({ sb: null }));
    if (sb === null) continue;
    // A data device records no mounts.
    found.push({ dev, sb, waitMs: isMetaSuper(sb) ? await silenceMsOf(dev, sb) : REPLY_WAIT_MS });
  }
  const unmounted = found.filter((f) => f.waitMs === 0).map((f) => f.sb.hdr.fsid);
  return found.filter(({ sb, waitMs }) =>
    (isMetaSuper(sb) ? waitMs > 0 : !unmounted.includes(sb.hdr.fsid)));
}

class Probe {
  private readonly previous = newBlock('small');
  private readonly broadcast: BroadcastProbe;
  private readonly watch: Exclusion;

  constructor(readonly dev: Device, env: ExclusionEnv) {
    this.broadcast = new BroadcastProbe(env, dev);
    this.watch = new Exclusion(dev, null, env);
  }

  async send(): Promise<void> {
    const { dev, previous } = this;
    // Writing a bad sector makes it readable again.
    await dev.read(PROBE_OFFSET, previous).catch(() => previous.fill(0));
    if (isProbe(previous)) previous.fill(0);
    await this.broadcast.send();
    await dev.flush();
  }

  async showsActivity(): Promise<boolean> {
    try {
      this.watch.verify();
    } catch (e) {
      if (asScoutfsError(e).code === 'IN_USE') return true;
      throw e;
    }
    // A host that probes the device is about to use it.
    return await this.broadcast.state() !== 'waiting';
  }

  /** Restores the block, unless another command's probe has replaced this one. */
  async remove(): Promise<void> {
    const state = await this.broadcast.state();
    if (state === 'shared' || state === 'displaced') return;

    await this.dev.write(PROBE_OFFSET, this.previous);
    await this.dev.flush();
  }
}

/**
 * Returns at once for devices without a volume, and for a cleanly unmounted one.
 * @param notify receives a line that explains a long wait
 * @throws IN_USE (EBUSY), DEVICE_IO (EIO)
 */
export async function checkNoLiveMount(devices: readonly Device[], env: ExclusionEnv,
  notify: (line: string) => void): Promise<void> {
  const suspects = await suspectsAmong(devices);
  const [slowest] = suspects.sort((a, b) => b.waitMs - a.waitMs);
  if (slowest === undefined) return;
  const { dev: { path }, waitMs } = slowest;
  const probes: Probe[] = [];
  try {
    for (const { dev } of suspects) {
      const probe = new Probe(dev, env);
      await probe.send();
      probes.push(probe);
    }
    for (let waitedMs = 0; waitedMs < waitMs; waitedMs += CHECK_MS) {
      if (waitedMs === REPLY_WAIT_MS) {
        notify(`${path}: the volume was not unmounted; watching it for another ` +
          `${(waitMs - waitedMs) / 1000} s in case another host is using it`);
      }
      await env.clock.sleep(CHECK_MS);
      for (const probe of probes) {
        if (!await probe.showsActivity()) continue;
        throw new ScoutfsError('IN_USE', 'EBUSY', {
          message: `${probe.dev.path}: in use by another host; check the device name, or unmount ` +
            'the volume on all hosts and run the command again',
        });
      }
    }
  } finally {
    // A probe that stays is harmless: the next mount erases it.
    await Promise.allSettled(probes.map((probe) => probe.remove()));
  }
}
