/**
 * Mounts a volume in the kernel.
 */
import { isLinuxAtLeast } from '../env/fuse/device.js';
import type { FuseMount } from '../env/fuse/mount.js';
import { holdMountNamespace, mountFuse } from '../env/fuse/mount.js';
import { stagingDirOf } from '../env/os/rundir.js';
import type { MountOptions } from '../mount/options.js';
import { mountFlags } from '../mount/options.js';

/**
 * Once the mount is served, `bindNestedRoot` must complete it.
 * @param loopDevice selects the type `fuseblk` (`host_sync.ts`)
 */
export function mountInKernel(source: string, loopDevice: string | null, dir: string,
  options: MountOptions, ident: string): Promise<FuseMount> {
  // Otherwise the kernel does not ask for the root's ACL, or caches it.
  const nestsRoot = options.acl && isLinuxAtLeast(6, 2);
  if (loopDevice !== null) holdMountNamespace();

  return mountFuse({ source, dir, subtype: 'scoutfs', readOnly: options.readOnly,
    extra: mountFlags(options), blockDevice: loopDevice ?? undefined,
    staging: nestsRoot ? stagingDirOf(ident) : undefined });
}
