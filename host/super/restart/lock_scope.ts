/**
 * Whether file locks stay cluster-wide across a restart. The leader's restart causes an election,
 * and if upstream's module wins it, lock calls fail, and mounts of 0.7.0 grant locks on their own.
 *
 * The inputs are the server's debug views, which are empty on a mount that is not the leader.
 */
import { isMarkedRid } from '../../net/rid_mark.js';
import { linesOf } from '../member_states.js';

interface LockScopeRisk {
  /** Otherwise no lock is held, and the text is a warning. */
  isRefusal: boolean;
  text: string;
}

/** @returns null if every possible leader has cluster-wide file locks */
export function lockScopeRisk(mountsView = '', fileLocksView = ''): LockScopeRisk | null {
  const mounts = linesOf(mountsView);
  const foreign = mounts.find((mount) =>
    mount.get('quorum') === '1' && !isMarkedRid(BigInt(`0x${mount.get('rid') ?? '0'}`)));
  if (foreign === undefined) return null;

  if (mounts.some((mount) => mount.get('state') === 'recovering')) {
    return { isRefusal: true, text: 'a mount has not reported its locks yet; see scoutfs cluster' };
  }

  const rid = foreign.get('rid') ?? '';
  const member = `quorum member ${rid} (upstream's module or an older release)`;
  if (linesOf(fileLocksView).some((lock) => lock.get('state') === 'held')) {
    return { isRefusal: true, text: 'file locks are held, and would have no arbiter if '
      + `${member} became the leader; release the locks that scoutfs cluster lists, or unmount `
      + 'that member first' };
  }
  return { isRefusal: false, text: `file locks may now fail with ENOLCK, because ${member} `
    + 'may have become the leader; run scoutfs doctor to find out' };
}
