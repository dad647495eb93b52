/**
 * Triggers: one-shot fault injection for tests.
 *
 * A trigger is armed through the control file `debug/trigger/<name>` (1 arms, 0 disarms). It fires
 * at the next opportunity, which disarms it. The mount and its quorum member's thread each have
 * their own set and check the triggers that they implement. The merge thread receives the armed
 * triggers with each job and reports which ones fired.
 *
 *   alloc_fill_freed_list          the next two commits of the server leave no room in its
 *                                  lists of freed blocks
 *   block_remove_stale             the next block that is used from a cache is dropped as if
 *                                  it were stale, and read again
 *   log_merge_force_finalize_ours  the next commit finalizes the log trees: a merge starts
 *   log_merge_force_partial        a merge of several leaves stops after the first
 *   reclaim_skip_finalize          a dead mount's log tree is not finalized
 *   srch_compact_logs_pad_safe     the next sorted file is padded after its first entry, up to
 *                                  the last place in a leaf where an entry may start
 *   srch_force_log_rotate          the next commit that has a srch log file rotates it
 *   srch_merge_stop_safe           a merge of sorted files stops when an input is at that place
 *   statfs_lock_purge              the next statfs releases idle locks
 *
 * Spec: cli.md 3.3.
 */

const MOUNT_TRIGGERS = [
  'log_merge_force_partial', 'srch_compact_logs_pad_safe', 'srch_merge_stop_safe',
  'statfs_lock_purge',
] as const;
const SERVER_TRIGGERS = [
  'alloc_fill_freed_list', 'log_merge_force_finalize_ours', 'reclaim_skip_finalize',
  'srch_force_log_rotate',
] as const;
/** Implemented by both the mount and the server. */
const COMMON_TRIGGERS = ['block_remove_stale'] as const;

export const TRIGGER_NAMES = [...MOUNT_TRIGGERS, ...SERVER_TRIGGERS, ...COMMON_TRIGGERS] as const;

export type TriggerName = (typeof TRIGGER_NAMES)[number];

/** Whether the mount implements a trigger. */
export function isMountTrigger(name: TriggerName): boolean {
  return !(SERVER_TRIGGERS as readonly string[]).includes(name);
}

/** Whether the server implements a trigger. */
export function isServerTrigger(name: TriggerName): boolean {
  return !(MOUNT_TRIGGERS as readonly string[]).includes(name);
}

export class Triggers {
  private readonly armed = new Set<TriggerName>();

  arm(name: TriggerName, on: boolean): void {
    if (on) this.armed.add(name);
    else this.armed.delete(name);
  }

  isArmed(name: TriggerName): boolean {
    return this.armed.has(name);
  }

  /** Whether the trigger fires now. Firing disarms it. */
  fires(name: TriggerName): boolean {
    return this.armed.size > 0 && this.armed.delete(name);
  }

  list(): TriggerName[] {
    return [...this.armed];
  }
}
