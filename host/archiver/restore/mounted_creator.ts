/**
 * The `InodeCreator` of `rebuild` for a real mount.
 *
 * Invariant: the root belongs to root and is private until the tree is complete.
 */
import { chmod, chown, pathOfFd } from '../../env/os/tree_calls.js';
import { fillOffline } from './contents.js';
import type { Directory } from './directory.js';
import { UNFINISHED_MODE } from './directory.js';
import type { InodeCreator } from './rebuild.js';
import type { Report } from './report.js';
import type { Level } from './tree_writer.js';
import { TreeWriter } from './tree_writer.js';

export function mountedCreator(top: Directory, report: Report): InodeCreator<Level> {
  const writer = new TreeWriter(top, true, {
    mode: 'rebuild', report, fill: (file, leaf) => fillOffline(file, leaf.inode, leaf.contents),
  });
  return {
    async begin(root) {
      await chown(pathOfFd(top.file.fd), 0, 0);
      await chmod(pathOfFd(top.file.fd), UNFINISHED_MODE);
      await writer.setTopProject(root);
      return writer.top;
    },
    enter: (parent, entry) => writer.enter(parent, entry),
    leaf: (parent, leaf) => writer.leaf(parent, leaf),
    drain: (level) => writer.drain(level),
    leave: (level, entry) => writer.leave(level, entry),
  };
}
