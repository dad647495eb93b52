/**
 * The keys that one thread of a mount uses now, as secrets of its volume.
 *
 * The ring of the mount's main thread follows the key file or the stored key, so that keys can
 * change without a remount. The quorum member's thread is sent each change, so it uses the keys
 * that the control file shows. A ring is never empty: while its source is missing or invalid, as a
 * file may be during a copy, the previous keys stay in use.
 */
import type { Clock, TimerHandle } from '../../env/clock.js';
import { asScoutfsError, assert } from '../../observe/errors.js';
import type { Log } from '../../observe/log.js';
import type { ClusterKey, VolumeKey } from './cluster_key.js';

const KEY_POLL_MS = 2000;

export class KeyRing {
  /** The newest last. */
  keys: readonly VolumeKey[] = [];
  /** Why the keys could not be reread; null if they are current. */
  fileError: string | null = null;
  private readonly listeners = new Set<() => void>();
  private timer: TimerHandle | null = null;

  constructor(keys: readonly VolumeKey[]) {
    this.replace(keys);
  }

  /**
   * Reads the keys of `source` and follows them until `stop`. Changes are logged to `log`.
   * @throws a one-line error if they cannot be read
   */
  static async follow(clock: Clock, source: () => Promise<ClusterKey[]>, fsid: bigint, log: Log):
  Promise<KeyRing> {
    const read = async (): Promise<VolumeKey[]> =>
      (await source()).map((key) => key.forVolume(fsid));
    const ring = new KeyRing(await read());
    const poll = (): void => {
      ring.timer = clock.after(KEY_POLL_MS, () => {
        void ring.reread(read, log).then(() => { if (ring.timer !== null) poll(); });
      });
    };
    poll();
    return ring;
  }

  stop(): void {
    this.timer?.cancel();
    this.timer = null;
  }

  get ids(): string[] {
    return this.keys.map((key) => key.id);
  }

  find(id: string): VolumeKey | undefined {
    return this.keys.find((key) => key.id === id);
  }

  replace(keys: readonly VolumeKey[]): void {
    assert(keys.length > 0, 'a key ring has a key');
    this.keys = keys;
    for (const changed of [...this.listeners]) changed();
  }

  /** Calls `changed` after each change of the keys. @returns a function that unsubscribes */
  onChange(changed: () => void): () => void {
    this.listeners.add(changed);
    return () => { this.listeners.delete(changed); };
  }

  /** The control file `cluster_key`. */
  text(): string {
    return this.ids.map((id) => `key ${id}\n`).join('') +
      (this.fileError === null ? '' : `error ${this.fileError}\n`);
  }

  private async reread(read: () => Promise<VolumeKey[]>, log: Log): Promise<void> {
    try {
      const keys = await read();
      this.fileError = null;
      if (keys.map((key) => key.id).join() === this.ids.join()) return;
      log.info(`cluster key: now using ${keys.map((key) => key.id).join(', ')}`);
      this.replace(keys);
    } catch (e) {
      // The mount has ended, and may have closed its device.
      if (this.timer === null) return;
      const { message } = asScoutfsError(e);
      if (message !== this.fileError) log.warn(`cluster key: ${message}; keeping the loaded keys`);
      this.fileError = message;
    }
  }
}
