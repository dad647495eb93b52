/**
 * The names of the trees, and which of them the view lists.
 *
 * A tree is named after the second of its part, in UTC. Of several parts in one second, the last
 * gets that name, as with `--at`, and the others have their number appended.
 *
 * Invariants
 *   - a listed part keeps its name while the process runs, because the kernel caches symlinks
 *   - only parts with a plain name are listed, because Samba parses the names
 */
import { isoText } from '../../env/calendar.js';
import type { IndexedPart } from '../catalogue/index/table.js';
import type { PartName } from '../catalogue/part.js';
import { numberOfId } from '../catalogue/part.js';
import { timelinesOf } from '../catalogue/positions.js';
import { DAY_MS } from '../tuning.js';

/** With it, a name has the default format of Samba's shadow_copy2. */
export const TIME_PREFIX = '@GMT-';
const NEWEST_LISTED = 12;
const HOURLY_MS = DAY_MS;
const DAILY_MS = 60 * DAY_MS;
/** The end of the year 9999. A key can have any stamp. */
const TIME_MS_MAX = 253_402_300_799_999;

function plainName({ timeMs }: PartName): string {
  const iso = isoText(Math.min(timeMs, TIME_MS_MAX));
  return TIME_PREFIX + iso.slice(0, 19).replace(/[-:]/g, '.').replace('T', '-');
}

const PLAIN_NAME_LENGTH = `${TIME_PREFIX}2000.01.31-23.59.59`.length;

/**
 * The name of each part, by its id.
 * @param parts in the order of the history
 * @param earlier the result for the listing before
 */
export function namesOf(parts: readonly PartName[], earlier?: ReadonlyMap<string, string>):
Map<string, string> {
  const names = new Map<string, string>();
  const unnamed: PartName[] = [];
  for (const part of parts) {
    const name = earlier?.get(part.id);
    if (name === undefined) unnamed.push(part);
    else names.set(part.id, name);
  }

  const taken = new Set(names.values());
  for (const part of unnamed.sort((a, b) => a.timeMs - b.timeMs).reverse()) {
    const plain = plainName(part);
    const name = [plain, `${plain}.${part.number}`].find((each) => !taken.has(each)) ??
      `${plain}.${part.id}`;
    names.set(part.id, name);
    taken.add(name);
  }
  return names;
}

/** The ids of the interim parts: the next regular part of their timeline bypasses them. */
export function interimParts(parts: readonly PartName[], headers: ReadonlyMap<string, IndexedPart>):
Set<string> {
  const interim = new Set<string>();
  const continued = new Set<string | null>();
  for (const timeline of timelinesOf(parts).reverse()) {
    let next = { number: Infinity, previous: Infinity };
    for (const { id, number } of timeline.reverse()) {
      if (next.previous < number && number < next.number && !continued.has(id)) {
        interim.add(id);
        continue;
      }

      const previous = headers.get(id)?.previous ?? null;
      continued.add(previous);
      next = { number, previous: previous === null ? Infinity : numberOfId(previous) };
    }
  }
  return interim;
}

/**
 * Thins out the parts: the newest ones, then the last of each hour, day and month.
 * @param parts in the order of the history, like the result
 * @param keepMs the list ends with the state of this long before the last part
 */
export function listedTimes<P extends PartName>(parts: readonly P[],
  names: ReadonlyMap<string, string>, keepMs: number): P[] {
  const newestMs = parts.at(-1)?.timeMs ?? 0;
  const times: P[] = [];
  const periods = new Set<string>();
  let hasReachedKeep = false;

  for (const part of parts.toReversed()) {
    const name = names.get(part.id) ?? '';
    const ageMs = newestMs - part.timeMs;
    if (name.length !== PLAIN_NAME_LENGTH || (hasReachedKeep && ageMs > keepMs)) continue;
    hasReachedKeep ||= ageMs > keepMs;

    const hour = name.slice(0, -'.59.59'.length);
    const day = hour.slice(0, -'-23'.length);
    const month = day.slice(0, -'.31'.length);
    // After a clock was set back, earlier parts have later stamps.
    let period = month;
    if (Math.abs(ageMs) < DAILY_MS) period = Math.abs(ageMs) < HOURLY_MS ? hour : day;

    if (times.length < NEWEST_LISTED || !periods.has(period)) times.push(part);
    periods.add(hour).add(day).add(month);
  }
  return times.reverse();
}
