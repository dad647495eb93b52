/**
 * A policy without targets leaves archiving to another agent. Only root can read the policy, so
 * the xattr `NO_TARGETS` of the root directory shows that to other users. Its value is the inode
 * number of the state directory, so that it does not apply to a later archive.
 *
 * Invariant: `NO_TARGETS` is never set while the policy has targets.
 */
import type { Volume } from '../../archiver.js';
import { ON_ROOT, ROOT_INO, STATE_DIR } from '../../archiver.js';

export const NO_TARGETS = ON_ROOT.noTargets.xattr;

/** Runs `store`, which stores a policy with these targets. */
export async function publishingTargets<T>(volume: Volume, targets: readonly unknown[],
  store: () => Promise<T>): Promise<T> {
  await using root = await volume.open(ROOT_INO);
  if (targets.length > 0 && await root?.getXattr(NO_TARGETS)) await root?.removeXattr(NO_TARGETS);

  const result = await store();
  if (targets.length > 0) return result;

  await using state = await volume.openPath(STATE_DIR);
  if (state !== null) await root?.setXattr(NO_TARGETS, Buffer.from(`${state.ino}`));
  await volume.sync();
  return result;
}
