/**
 * The names of the systemd units of a mount point, and the report that shows that its agent runs.
 */
import { readControl } from '../env/os/control_access.js';
import { controlDirOf, mountAt } from '../env/os/rundir.js';
import { unitNameOf } from '../env/os/systemd.js';
import type { AgentReport } from '../observe/archive/agent_report.js';
import { REPORT_FILE, parseReport } from '../observe/archive/agent_report.js';

export const SHUTDOWN_UNIT = 'scoutfs-shutdown.service';
export const mountUnitOf = (dir: string): string => `${unitNameOf(dir)}.mount`;
export const supervisorUnitOf = (dir: string): string =>
  `scoutfs-supervisor@${unitNameOf(dir)}.service`;
export const setupUnitOf = (dir: string): string => `scoutfs-setup@${unitNameOf(dir)}.service`;
export const agentUnitOf = (dir: string): string => `scoutfs-archive@${unitNameOf(dir)}.service`;
export const historyUnitOf = (dir: string): string => `scoutfs-history@${unitNameOf(dir)}.service`;
export const retryUnitOf = (dir: string): string =>
  `scoutfs-mount-retry@${unitNameOf(dir)}.service`;

/** @returns null if no agent has reported to the mount's daemon, or that does not respond */
export async function agentReportAt(dir: string): Promise<AgentReport | null> {
  const m = mountAt(dir);
  const files = m === undefined ? null : await readControl(controlDirOf(m.ident), [REPORT_FILE]);
  const text = files?.get(REPORT_FILE) ?? '';
  return text === '' ? null : parseReport(text);
}
