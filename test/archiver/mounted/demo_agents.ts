/** Finds the archive agents that `scoutfs demo` leaves running. */
import * as fs from 'node:fs';
import type { Rig } from '../../lib/mounted.js';

/** The agents of the mounts below a rig's directory. */
export function agentsOf(rig: Rig): string[] {
  return fs.readdirSync('/proc').filter((pid) => {
    try {
      return fs.readFileSync(`/proc/${pid}/cmdline`, 'utf8').includes(`\0run\0-p\0${rig.dir}/`);
    } catch {
      return false;
    }
  });
}
