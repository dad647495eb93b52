/**
 * Parses and prints dates. Parsing depends on the host's time zone.
 */

const DATE =
  /^(\d{4}-\d\d-\d\d)(?:[T ](\d\d:\d\d)(:\d\d)?(?:[.,](\d+))?\s*(Z|UTC|[+-]\d\d(?::?\d\d)?)?)?$/i;

/**
 * An ISO 8601 date, with a space or `T` before the time. Without a zone it is local time.
 * @returns milliseconds since 1970, and whether a fraction was given; null if it is not a date
 */
export function parseDate(text: string): { ms: number; hasFraction: boolean } | null {
  const [, day, minute = '00:00', second = ':00', fraction, zone = ''] = DATE.exec(text) ?? [];
  // Date.parse turns February 30 into a day in March.
  if (day === undefined || new Date(day).getUTCDate() !== Number(day.slice(-2))) return null;
  const offset = /^[ZU]/i.test(zone) ? 'Z'
    : zone && `${zone.slice(0, 3)}:${zone.length > 3 ? zone.slice(-2) : '00'}`;
  const millis = (fraction ?? '').padEnd(3, '0').slice(0, 3);
  const ms = Date.parse(`${day}T${minute}${second}.${millis}${offset}`);
  return Number.isNaN(ms) ? null : { ms, hasFraction: fraction !== undefined };
}

/** In UTC with milliseconds, so that `parseDate` returns exactly this time. */
export const isoText = (ms: number): string => new Date(ms).toISOString();

/** The date in UTC. */
export const isoDay = (ms: number): string => isoText(ms).replace(/T.*/, '');

/** A time from a server, in the format of HTTP or ISO 8601. NaN if it is neither. */
export const serverTimeMs = (text = ''): number => Date.parse(text);
