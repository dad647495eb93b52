/**
 * What the program of a sequential target announces with its optional verb `features`.
 *
 * Invariant: a program need not have any feature, so invalid lines are ignored.
 */

export interface Features {
  /** So many puts, and as many gets, may be in flight; the program orders them. 0: no queue. */
  queue: number;
  /** The media that this host can use at once; null if unknown. */
  drives: number | null;
  locateAll: boolean;
  health: boolean;
  absent: boolean;
  verify: boolean;
}

export const NO_FEATURES: Readonly<Features> =
  { queue: 0, drives: null, locateAll: false, health: false, absent: false, verify: false };

/** Each queued request is a process with three pipes. */
const QUEUE_MAX = 256;

export function parseFeatures(text: string): Features {
  const features = { ...NO_FEATURES };
  for (const line of text.split('\n').map((each) => each.trim())) {
    const [, name, count] = /^(queue|drives)[ \t]+(\d{1,9})$/.exec(line) ?? [];
    if (name === 'queue') features.queue = Math.min(QUEUE_MAX, Number(count));
    if (name === 'drives') features.drives = Math.min(QUEUE_MAX, Number(count));
    features.locateAll ||= line === 'locate-all';
    features.health ||= line === 'health';
    features.absent ||= line === 'absent';
    features.verify ||= line === 'verify';
  }
  return features;
}
