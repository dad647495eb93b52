/**
 * Parses the `dumps` key of a target: how often it gets a metadata dump, and how many it keeps.
 */
import { parseDuration } from './values.js';
import type { Value } from './yaml.js';

const KEEP_MAX = 100_000;

export interface DumpsSpec {
  /** The least time between two uploads; null if it depends on the size of the dump. */
  everyMs: number | null;
  keep: number;
}

export const DEFAULT_DUMPS: DumpsSpec = { everyMs: null, keep: 24 };

/** @returns null for `never` */
export function parseDumps(section: Value): DumpsSpec | null {
  if (!section.isMapping()) {
    section.parse((text) => /^(?:never|no|false|off)$/i.test(text) || null,
      'never, or a mapping such as {every: 1d, keep: 7}');
    return null;
  }
  const { every, keep } = section.fields(['every', 'keep']);
  return {
    everyMs: every?.parse(parseDuration, 'a duration such as 12h or 7d') ?? DEFAULT_DUMPS.everyMs,
    keep: keep?.parse((text) => (/^[1-9]\d*$/.test(text) && Number(text) <= KEEP_MAX
      ? Number(text) : null), `a number of dumps from 1 to ${KEEP_MAX}`) ?? DEFAULT_DUMPS.keep,
  };
}
