/**
 * What mount(8) notes about a mount beside the kernel's table: options that only programs know.
 *
 * systemd reads both as soon as a mount appears. mount(8) notes `_netdev` only then, so systemd
 * takes the mount for a local one, and orders it before the network as well as after it. The next
 * shutdown breaks that cycle by dropping the stop of some unit: the network may go, or the mount
 * never be stopped, while files are still to be committed. So the note is made ahead, by mount(8)
 * itself when it mounts in pretence: it knows the file's format and locks. A note without a mount
 * changes nothing, and is not made twice.
 * Source: mount(8), systemd.mount(5); systemd's issue 34164.
 */
import * as fs from 'node:fs';
import { dirname, resolve } from 'node:path';
import { unescapePath } from '../os/mount_table.js';
import { linkSafe, readSafe } from '../os/proc.js';

const NETWORK = '_netdev';
const NOTES = '/run/mount/utab';
/** There when systemd is process 1: sd_booted(3). */
const SYSTEMD = '/run/systemd/system';

/** Whether `options` have to be noted before `source` is mounted on `dir`. */
export function isNoteDue(options: readonly string[], source: string, dir: string): boolean {
  if (!options.includes(NETWORK) || !fs.existsSync(SYSTEMD)) return false;
  return !readSafe(NOTES).split('\n').some((line) => {
    const words = line.split(' ').map(unescapePath);
    // mount(8) has names of its own for some devices
    const from = words.find((w) => w.startsWith('SRC='))?.slice('SRC='.length) ?? '';
    return (from === source || resolve(dirname(from), linkSafe(from)) === source)
      && words.includes(`TARGET=${dir}`) && words.includes(`OPTS=${options.join(',')}`);
  });
}
