/**
 * The policy's `users` section: what the agents do for users other than root, and their limits.
 */
import { parseBytes, parseDuration, parseFraction } from './values.js';
import type { Value } from './yaml.js';

/** A size, or a fraction of the data device. */
export type Capacity = { bytes: number } | { fraction: number };

export interface Users {
  /** What one user may pin. */
  pinLimit: Capacity;
  pinFiles: number;
  /** What all users together may pin. */
  pinTotal: Capacity;
  /** The longest duration of a user's pin; null for no limit. */
  pinMs: number | null;
  /** The most pending stage requests of one user. */
  queueFiles: number;
  /** Users may browse the history and restore from it. */
  restore: boolean;
}

const DEFAULTS: Users = { pinLimit: { fraction: 0.1 }, pinFiles: 100_000,
  pinTotal: { fraction: 0.5 }, pinMs: null, queueFiles: 100_000, restore: true };

/** @returns null for `users: off` */
export function usersOf({ users = DEFAULTS }: { users?: Users | null }): Users | null {
  return users;
}

export function parseSwitch(value: Value): boolean {
  return value.parse((text) => /^(?:on|yes|true)$/i.test(text) ||
    (/^(?:off|no|false)$/i.test(text) ? false : null), 'on or off');
}

/** A bare number could be bytes or a percentage. */
function parseCapacity(value: Value | undefined): Capacity | undefined {
  return value?.parse((text): Capacity | null => {
    if (text !== '0' && /\d$/.test(text)) return null;
    const [bytes, fraction] = [parseBytes(text), parseFraction(text)];
    return bytes !== null ? { bytes } : fraction === null ? null : { fraction };
  }, 'a size such as 500G, a share of the data device such as 10%, or 0');
}

function parseCount(value: Value | undefined): number | undefined {
  return value?.parse((text) => (/^\d{1,15}$|^\d{1,3}(?:[ _',]\d{3}){1,4}$/.test(text)
    ? Number(text.replace(/\D/g, '')) : null), 'a number of files, such as 100000');
}

function parsePinDuration(value: Value | undefined): number | null {
  if (value === undefined || value.text().toLowerCase() === 'forever') return null;
  const ms = value.parse(parseDuration, 'a duration such as 30d, or forever');
  if (ms === 0) throw value.error('pin_for must be above 0; to disable pins, write pin_limit: 0');
  return ms;
}

export function parseUsers(section: Value): Users | null {
  if (!section.isMapping()) return parseSwitch(section) ? DEFAULTS : null;
  const f =
    section.fields(['pin_limit', 'pin_files', 'pin_total', 'pin_for', 'queue_files', 'restore']);
  return {
    pinLimit: parseCapacity(f.pin_limit) ?? DEFAULTS.pinLimit,
    pinFiles: parseCount(f.pin_files) ?? DEFAULTS.pinFiles,
    pinTotal: parseCapacity(f.pin_total) ?? DEFAULTS.pinTotal,
    pinMs: parsePinDuration(f.pin_for),
    queueFiles: parseCount(f.queue_files) ?? DEFAULTS.queueFiles,
    restore: f.restore === undefined || parseSwitch(f.restore),
  };
}
