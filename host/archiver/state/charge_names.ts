/**
 * The names of the xattrs that charge an inode to its quota accounts (`quota_accounts.ts`).
 */

export const CHARGE_PREFIX = 'scoutfs.hide.totl.quota.';
/** See `quota/charge.ts`. */
export const CHARGE_LOG_PREFIX = 'scoutfs.hide.quota.';

export function isQuotaXattr(name: string): boolean {
  return name.startsWith(CHARGE_PREFIX) || name.startsWith(CHARGE_LOG_PREFIX);
}
