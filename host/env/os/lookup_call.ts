/**
 * Finds out whether the thread behind a LOOKUP request is revalidating a dentry that it has found
 * in the cache. The request is the same as for an unknown name, so the answer comes from the
 * thread's kernel stack. Source: proc_pid_stack(5); Linux, fs/fuse/dir.c.
 *
 * Invariant: only the stack of a sleeping thread is read. That of a running one can be outdated.
 */
import { readFileSync } from 'node:fs';
import { pidPath, statFields } from './proc.js';

/**
 * `running`: the thread has not gone to sleep yet. `unknown`: the stack shows no lookup, as when a
 * signal has just woken the thread. `other` includes an unreadable stack.
 */
export type LookupCall = 'revalidates' | 'running' | 'unknown' | 'other';

export function lookupCallOf(tid: number): LookupCall {
  if (statFields(tid)[0] === 'R') return 'running';

  try {
    const stack = readFileSync(pidPath(tid, 'stack'), 'utf8');
    if (stack.includes(' fuse_dentry_revalidate')) return 'revalidates';
    return stack.includes(' fuse_lookup') ? 'other' : 'unknown';
  } catch {
    return 'other';
  }
}
