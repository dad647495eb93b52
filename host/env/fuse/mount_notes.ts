/**
 * mount(8)'s user-space mount table (utab), which holds options that the kernel does not know.
 *
 * systemd reads both tables as soon as a mount appears. mount(8) records `_netdev` only after that,
 * so systemd treats the mount as local and orders it both before and after the network. The next
 * shutdown breaks that cycle by dropping the stop job of some unit: the network may go down, or the
 * mount may never be stopped, while data is still uncommitted. So the entry is written in advance
 * by a fake mount (`mount -f`), because mount(8) knows the file's format and locking. An entry
 * without a mount has no effect, and is not written twice. Source: mount(8), systemd.mount(5);
 * systemd's issue 34164.
 */
import { dirname, resolve } from 'node:path';
import { unescapePath } from '../os/mount_table.js';
import { linkSafe, readSafe } from '../os/proc.js';
import { hasSystemd } from '../os/systemd.js';

const NETWORK = '_netdev';
const NOTES = '/run/mount/utab';

/** An entry of the table. It applies to the mount with this source, root and mount point. */
export interface NotedMount {
  readonly source: string;
  readonly root: string;
  readonly dir: string;
  /** The options that only mount(8) knows. */
  readonly noted: readonly string[];
}

/** Whether the entry has to be recorded before the mount is made. */
export function isNoteDue({ source, root, dir, noted }: NotedMount): boolean {
  if (!noted.includes(NETWORK) || !hasSystemd()) return false;
  return !readSafe(NOTES).split('\n').some((line) => {
    const words = line.split(' ').map(unescapePath);
    // mount(8) canonicalizes some device names
    const from = words.find((w) => w.startsWith('SRC='))?.slice('SRC='.length) ?? '';
    return (from === source || resolve(dirname(from), linkSafe(from)) === source)
      && [`TARGET=${dir}`, `ROOT=${root}`, `OPTS=${noted.join(',')}`]
        .every((w) => words.includes(w));
  });
}
