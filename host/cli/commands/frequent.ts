/**
 * The commands that scripts and units run often, by name. They have a bundle of their own.
 *
 * Invariant: none of them imports the archive manager or `repair`, which would slow down them all.
 */
import type { CommandSpec } from '../command.js';

export const FREQUENT_COMMANDS: ReadonlyMap<string, () => Promise<CommandSpec>> = new Map([
  ['check', async () => (await import('./check.js')).checkCommand],
  ['cluster', async () => (await import('./cluster.js')).clusterCommand],
  ['counters', async () => (await import('./counters.js')).countersCommand],
  ['data-wait-err', async () => (await import('./data-waiting.js')).dataWaitErrCommand],
  ['data-waiting', async () => (await import('./data-waiting.js')).dataWaitingCommand],
  ['df', async () => (await import('./df.js')).dfCommand],
  ['doctor', async () => (await import('./doctor.js')).doctorCommand],
  ['get-allocated-inos', async () => (await import('./inodes.js')).getAllocatedInosCommand],
  ['get-attr-x', async () => (await import('./attr-x.js')).getAttrXCommand],
  ['get-fiemap', async () => (await import('./get-fiemap.js')).getFiemapCommand],
  ['get-referring-entries', async () => (await import('./inodes.js')).getReferringEntriesCommand],
  ['ino-path', async () => (await import('./inodes.js')).inoPathCommand],
  ['list-hidden-xattrs', async () => (await import('./xattrs.js')).listHiddenXattrsCommand],
  ['mkfs', async () => (await import('./mkfs.js')).mkfsCommand],
  ['mount', async () => (await import('./mount.js')).mountCommand],
  ['read-xattr-index', async () => (await import('./xattrs.js')).readXattrIndexCommand],
  ['read-xattr-totals', async () => (await import('./xattrs.js')).readXattrTotalsCommand],
  ['search-xattrs', async () => (await import('./xattrs.js')).searchXattrsCommand],
  ['set-attr-x', async () => (await import('./attr-x.js')).setAttrXCommand],
  ['setattr', async () => (await import('./attr-x.js')).setattrCommand],
  ['stat', async () => (await import('./stat.js')).statCommand],
  ['statfs', async () => (await import('./stat.js')).statfsCommand],
  ['supervise', async () => (await import('./supervise.js')).superviseCommand],
  ['umount', async () => (await import('./umount.js')).umountCommand],
  ['walk-inodes', async () => (await import('./inodes.js')).walkInodesCommand],
]);
