/**
 * What `doctor --notify` remembers between its runs. It has two copies: the one in the run
 * directory can be written while the system disk is full, and the other survives a reboot.
 *
 * Invariants
 *   - without a readable copy, all present alerts count as new
 *   - an upgrade from release 0.5.0, or a downgrade to it, neither ends nor repeats an alert. The
 *     stored keys are that release's (text_keys.ts), and ours come from the stored ids.
 */
import * as fs from 'node:fs';
import { dirname } from 'node:path';
import { readSafe } from '../../env/os/proc.js';
import { makePublicDir } from '../../env/os/rundir.js';
import { asScoutfsError } from '../../observe/errors.js';
import type { CheckedFinding } from '../doctor/examine.js';
import { recordFields, writeRecord } from '../health_records.js';
import type { Alert } from './alerts.js';
import { keyOf } from './alerts.js';
import { targetInText, textKeyOf } from './text_keys.js';

const FORMAT = 1;
/** The id of a finding that release 0.5.0 has stored, until a check finds it again. */
const UNKNOWN_ID = '';

export interface WatchState {
  open: Alert[];
  /** Those of the last delivered message. */
  delivered: Alert[];
  /** Those that have ended since that message. */
  ended: Alert[];
}

function mapAlerts({ open, delivered, ended }: WatchState, map: (alert: Alert) => Alert | Alert[]):
WatchState {
  const mapped = (alerts: Alert[]): Alert[] => alerts.flatMap(map);
  return { open: mapped(open), delivered: mapped(delivered), ended: mapped(ended) };
}

function loadedAlert(stored: Alert): Alert {
  const id = (stored.finding as Partial<CheckedFinding>).id ?? UNKNOWN_ID;
  if (id !== UNKNOWN_ID) return { ...stored, key: keyOf(stored.finding) };

  const target = targetInText(stored.finding);
  return { ...stored, finding: { ...stored.finding, id, ...target !== undefined && { target } } };
}

/** Gives the alerts without an id those of the findings that release 0.5.0 takes for the same. */
export function withIds(state: WatchState, findings: readonly CheckedFinding[]): WatchState {
  return mapAlerts(state, (alert) => {
    if (alert.finding.id !== UNKNOWN_ID) return alert;

    const same = findings.filter((finding) => textKeyOf(finding) === alert.key);
    const byKey = new Map(same.map((finding) => [keyOf(finding), finding]));
    return byKey.size === 0 ? alert
      : [...byKey].map(([key, finding]) => ({ ...alert, key, finding }));
  });
}

/** @param paths the copies, the more recent one first */
export function loadState(paths: readonly string[]): WatchState {
  const stored = paths.map((path) => recordFields(readSafe(path)))
    .find(({ format }) => format === FORMAT);
  const state = stored?.['state'] as WatchState | undefined;
  const loaded = mapAlerts(state ?? { open: [], delivered: [], ended: [] }, loadedAlert);

  // Release 0.5.0 rewrites some of the alerts without their ids, and keeps the others.
  const findings = [...loaded.open, ...loaded.delivered, ...loaded.ended].map((a) => a.finding);
  return withIds(loaded, findings.filter(({ id }) => id !== UNKNOWN_ID));
}

/** Findings can name users' files, so the copies are private. @returns the errors */
export function saveState(paths: readonly string[], state: WatchState): string[] {
  const stored = mapAlerts(state, (alert) => ({ ...alert, key: textKeyOf(alert.finding) }));
  const record = { format: FORMAT, state: stored };

  return paths.filter((path) => readSafe(path) !== JSON.stringify(record)).flatMap((path) => {
    try {
      makePublicDir(dirname(path));
      writeRecord(path, record, 0o600);
      return [];
    } catch (e) {
      // An outdated first copy would hide the second.
      if (path === paths[0]) fs.rm(path, () => undefined);
      return `${path}: ${asScoutfsError(e).message}`;
    }
  });
}
