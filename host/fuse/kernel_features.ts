/**
 * What the running kernel's FUSE client does, with one flag for each behaviour.
 *
 * Vendor kernels backport features one by one, so no flag may stand in for another. INIT or a probe
 * decides where the kernel offers one. The other behaviours cannot be detected: they are assumed
 * only from the first mainline release that has them, because the fallback is correct on every
 * kernel. All flags are false until INIT has completed. Spec: fuse.md 5.6.
 */
import { isLinuxAtLeast } from '../env/fuse/device.js';

/** The protocol minor of Linux 6.16. */
const LINUX_6_16_MINOR = 44;

/** The results of INIT and the probes. */
export interface Probed {
  directIoAllowMmap: boolean;
  /** False if the mount caches no dentries, because INC_EPOCH is then not probed. */
  incEpoch: boolean;
  minor: number;
  prune: boolean;
  /** As uname(2) reports it; undefined for a simulated kernel, where the probes decide. */
  release: string | undefined;
}

export class KernelFeatures {
  /** Direct I/O handles can be mapped MAP_SHARED (Linux 6.6). Otherwise see `page_cache.ts`. */
  mapsDirectHandles = false;
  /** Dentries are cached, and INC_EPOCH invalidates all of them (Linux 6.16). */
  dropsNames = false;
  /** Invalidating a dirty page waits for its WRITE (Linux 6.16); see `cached_file.ts`. */
  waitsForWriteback = false;
  /** A direct write of the NFS server is one WRITE, not one per page (Linux 6.16). */
  gathersNfsWrites = false;
  /** PRUNE evicts unused inodes (Linux 6.18). */
  prunes = false;
  /** Cached pages are dropped after a direct write, not only before it (Linux 6.19). */
  dropsPagesAfterDirectWrite = false;

  set({ directIoAllowMmap, incEpoch, minor, prune, release }: Probed): void {
    this.mapsDirectHandles = directIoAllowMmap;
    this.dropsNames = incEpoch;
    this.waitsForWriteback = minor >= LINUX_6_16_MINOR && isAtLeast(release, 6, 16);
    this.gathersNfsWrites = minor >= LINUX_6_16_MINOR && isAtLeast(release, 6, 16);
    this.prunes = prune;
    this.dropsPagesAfterDirectWrite = prune && isAtLeast(release, 6, 19);
  }
}

function isAtLeast(release: string | undefined, major: number, minor: number): boolean {
  return release === undefined || isLinuxAtLeast(major, minor, release);
}
