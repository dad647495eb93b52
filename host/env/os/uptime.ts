/**
 * The time since this host has booted, which no change of the wall clock affects.
 */
import { readFileSync } from 'node:fs';
import { hostname } from 'node:os';

/** `boot` has the host name too, because containers share a boot id and can differ in uptime. */
export function hostUptime(): { boot: string; ms: number } {
  try {
    const id = readFileSync('/proc/sys/kernel/random/boot_id', 'latin1').trim();
    return { boot: `${hostname()}/${id}`,
      ms: 1000 * parseFloat(readFileSync('/proc/uptime', 'latin1')) };
  } catch {
    // ProcSubset=pid hides both files. Only the time within this process then counts.
    return { boot: `${hostname()}/${process.pid}`, ms: 1000 * process.uptime() };
  }
}
