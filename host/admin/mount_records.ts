/**
 * Where the last mount on a directory is recorded until the next boot, for the supervisor and the
 * retry service (cli/mounting/supervision.ts).
 */
import { join } from 'node:path';
import { runRoot } from '../env/os/rundir.js';
import { unitNameOf } from '../env/os/systemd.js';
import { removeFile } from '../env/os/whole_file.js';

export const requestPathOf = (dir: string): string => join(runRoot(), '.requests', unitNameOf(dir));
export const refusalPathOf = (dir: string): string => join(runRoot(), '.refused', unitNameOf(dir));

/** The retry service then treats the next mount like the first one after a boot. */
export function forgetMount(dir: string): void {
  removeFile(requestPathOf(dir));
  removeFile(refusalPathOf(dir));
}
