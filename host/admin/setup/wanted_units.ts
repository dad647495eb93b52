/**
 * The systemd units that a volume should have. `setup` starts those that are not in their wanted
 * state, and `doctor` reports them.
 *
 * Invariant: a masked unit is the administrator's decision, and is not wanted. The agent is the
 * exception, because nothing is archived without it.
 */
import type { UnitState } from '../../env/os/systemd.js';
import { unitNameOf, unitStates } from '../../env/os/systemd.js';
import {
  SHUTDOWN_UNIT, agentUnitOf, historyUnitOf, retryUnitOf, supervisorUnitOf,
} from '../units.js';

export const DOCTOR_SERVICE = 'scoutfs-doctor.service';
export const FENCE_SERVICE = 'scoutfs-fenced.service';
export const UNIT_DIR = '/etc/systemd/system';
/** The exit status of `dump-metadata` if only an upload has failed. */
export const NOT_UPLOADED_STATUS = 3;

export const dumpStemOf = (meta: string): string => `scoutfs-dump@${unitNameOf(meta)}`;

/** `systemctl edit` writes override.conf, which sorts later and so takes precedence. */
export const dropInOf = (unit: string): string => `${UNIT_DIR}/${unit}.d/10-setup.conf`;

/** As in `setup --json`. */
type StepName =
  'supervisor' | 'shutdown' | 'mount_retry' | 'agent' | 'timer' | 'scrub_timer' | 'doctor_timer';

interface UnitSpec {
  name: StepName;
  unit: string;
  /** The commands of systemctl that lead to the wanted state. */
  verbs: readonly ('enable' | 'start')[];
  /** The step of `setup`. */
  action: string;
  /** What the host lacks without the unit. */
  lack: string;
  /** It need not run while the volume is unmounted. */
  needsMount?: true;
}

export interface WantedUnit extends UnitSpec {
  isMasked: boolean;
  isDone: boolean;
}

export interface VolumeUnits {
  wanted: Record<StepName, WantedUnit>;
  dumpService: UnitState;
  doctorService: UnitState;
  fenceService: UnitState;
  historyService: UnitState;
}

function specsOf(dir: string, meta: string, isSupervised: boolean): UnitSpec[] {
  const verbs = ['enable', 'start'] as const;
  return [
    { name: 'supervisor', unit: supervisorUnitOf(dir), verbs: ['start'], needsMount: true,
      action: 'Start the supervisor of the mount',
      lack: 'the volume will not be mounted again after a crash' },
    { name: 'shutdown', unit: SHUTDOWN_UNIT, verbs: ['start'], needsMount: true,
      action: 'Unmount after the applications at shutdown',
      lack: 'a shutdown can lose recent changes' },
    { name: 'mount_retry', unit: retryUnitOf(dir), verbs: ['enable'],
      action: 'Retry the mount if it fails at boot',
      lack: 'a mount that fails at boot will not be retried' },
    // The supervisor starts the agent at boot. An enabled unit would also start during a recovery.
    { name: 'agent', unit: agentUnitOf(dir), verbs: isSupervised ? ['start'] : verbs,
      needsMount: true, action: 'Start the archive agent',
      lack: 'systemd will not keep the archive agent running' },
    { name: 'timer', unit: `${dumpStemOf(meta)}.timer`, verbs,
      action: 'Repeat the dump hourly', lack: 'the hourly metadata dumps are off' },
    { name: 'scrub_timer', unit: 'scoutfs-scrub.timer', verbs,
      action: 'Scrub the metadata weekly', lack: 'the weekly scrub is off' },
    { name: 'doctor_timer', unit: 'scoutfs-doctor.timer', verbs,
      action: "Check the host's health every five minutes",
      lack: 'the regular health check is off' },
  ];
}

/** @returns null if systemd does not reply */
export async function readUnits(dir: string, meta: string, query = unitStates):
Promise<VolumeUnits | null> {
  const dumpService = `${dumpStemOf(meta)}.service`;
  const names = [...specsOf(dir, meta, true).map(({ unit }) => unit),
    dumpService, DOCTOR_SERVICE, FENCE_SERVICE, historyUnitOf(dir)];
  const states = await query(names);
  if (states === null) return null;

  const stateOf = (unit: string): UnitState => states[names.indexOf(unit)] as UnitState;
  const wanted = specsOf(dir, meta, !stateOf(supervisorUnitOf(dir)).isMasked).map((spec) => {
    const { isMasked, isEnabled, isActive } = stateOf(spec.unit);
    const isDone = spec.verbs.every((verb) => (verb === 'enable' ? isEnabled : isActive));
    return [spec.name, { ...spec, isMasked, isDone }] as const;
  });

  return { wanted: Object.fromEntries(wanted) as VolumeUnits['wanted'],
    dumpService: stateOf(dumpService), doctorService: stateOf(DOCTOR_SERVICE),
    fenceService: stateOf(FENCE_SERVICE), historyService: stateOf(historyUnitOf(dir)) };
}
