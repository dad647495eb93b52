/**
 * Identifies this host across reboots.
 *
 * Neither source suffices alone: a copied disk has the machine ID of its original, and some
 * firmware reports the same DMI UUID on every board. The host name is the last resort, because
 * administrators and DHCP change it.
 */
import type { SystemFiles } from './system_files.js';

/** The result is confidential, like the machine ID. Store only a hash of it. */
export function hostIdOf(system: Pick<SystemFiles, 'read'>): string {
  const ids = ['/etc/machine-id', '/sys/class/dmi/id/product_uuid']
    // Kernels differ in the case of the UUID.
    .map((path) => system.read(path).trim().replaceAll('-', '').toLowerCase())
    .filter((id) => /^[0-9a-f]{32}$/.test(id) && !/^(0+|f+)$/.test(id));

  return ids.length > 0 ? ids.join(' ') : system.read('/proc/sys/kernel/hostname').trim();
}
