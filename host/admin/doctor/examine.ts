/**
 * The list of all checks, in the order of the report.
 */
import type { SuggestionContext } from '../../util/suggestions.js';
import { completeSuggestions } from '../../util/suggestions.js';
import { ARCHIVE_CHECKS } from './archive_checks.js';
import { CAPACITY_CHECK } from './capacity_check.js';
import { CLUSTER_CHECKS } from './cluster_checks.js';
import { DEVICE_CHECKS } from './device_checks.js';
import { DROPPED_PAGES_CHECK } from './dropped_pages_check.js';
import { DUMP_CHECK } from './dump_check.js';
import { FILE_LOCK_CHECK } from './file_lock_checks.js';
import type { Facts, Finding } from './finding.js';
import { HOLD_CHECK } from './hold_check.js';
import { HOST_CHECKS } from './host_checks.js';
import { MISMATCH_CHECK } from './mismatch_check.js';
import { NESTED_MOUNTS_CHECK } from './nested_mounts_check.js';
import { OUTDATED_CHECK } from './outdated_check.js';
import { PERMISSIONS_CHECK } from './readable_files.js';
import { SETUP_CHECKS } from './setup_checks.js';
import { SYNC_LOG_CHECK } from './sync_log_check.js';
import { UPDATEDB_CHECK } from './updatedb_check.js';
import { VOLUME_CHECKS } from './volume_checks.js';

const CHECKS = [
  ...HOST_CHECKS, ...DEVICE_CHECKS, ...CLUSTER_CHECKS, FILE_LOCK_CHECK, ...VOLUME_CHECKS,
  SYNC_LOG_CHECK, HOLD_CHECK, DUMP_CHECK, PERMISSIONS_CHECK, UPDATEDB_CHECK, ...ARCHIVE_CHECKS,
  CAPACITY_CHECK, DROPPED_PAGES_CHECK, MISMATCH_CHECK, NESTED_MOUNTS_CHECK, OUTDATED_CHECK,
  ...SETUP_CHECKS,
];
export const CHECK_NAMES = CHECKS.map(({ name }) => name);

export interface CheckedFinding extends Finding {
  check: string;
}

export type ShownFinding = Omit<CheckedFinding, 'id' | 'target' | 'parties'>;

/** As in `doctor --json`, the support bundle and the dashboard. */
export function shownFinding(finding: CheckedFinding): ShownFinding {
  const shown: ShownFinding & Partial<CheckedFinding> = { ...finding };
  delete shown.id;
  delete shown.target;
  delete shown.parties;
  return shown;
}

/** The mount point and the devices of the volume that a finding is about. */
function contextOf({ mounts, volumes, setups = [] }: Facts, subject: string): SuggestionContext {
  const own = mounts.find(({ mount }) => mount.mountPoint === subject)?.mount;
  if (own !== undefined) {
    return { mount: subject, metaDevice: own.metaDevice, dataDevice: own.dataDevice };
  }
  if (setups.some(({ dir }) => dir === subject)) return { mount: subject };

  const volume = volumes.find(({ meta, data }) => [meta.path, data?.path].includes(subject));
  return { mount: volume?.mounts[0]?.mount.mountPoint ?? 'MOUNT',
    metaDevice: volume?.meta.path, dataDevice: volume?.data?.path };
}

/** Runs all checks in order. A check without findings reports its `ok` text. */
export function examine(f: Facts): CheckedFinding[] {
  return CHECKS.flatMap(({ name, okText, find }) => {
    const found = find(f).map((one) =>
      ({ ...one, advice: completeSuggestions(one.advice, contextOf(f, one.subject)) }));
    const text = found.length === 0 ? okText(f) : '';
    return found.length > 0 ? found.map((one) => ({ check: name, ...one }))
      : text === '' ? []
        : [{ check: name, id: 'ok', level: 'ok' as const, subject: '', text, advice: '' }];
  });
}
