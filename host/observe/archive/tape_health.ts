/**
 * The state of a tape library, as a target's program prints it for `health` and as the agent's
 * report carries it.
 *
 * Invariant: a count that is absent or invalid stays absent. It never becomes 0.
 */

const COUNTS = [
  'drives', 'busyDrives', 'faultyDrives', 'cleaningRequests', 'faultyChangers', 'queuedWrites',
  'queuedReads', 'queueAgeSec', 'wantedCartridges', 'rejectedCartridges', 'writableCartridges',
] as const;
/** The size of a report is limited. */
export const WANTED_NAMES_MAX = 5;

export type TapeCount = (typeof COUNTS)[number];
/** `wanted` has the barcodes of the first wanted cartridges. */
export type TapeHealth = Partial<Record<TapeCount, number>> & { wanted: string[] };

/** Accepts keys in snake case too. @returns null without any valid count */
export function tapeHealthOf(json: unknown): TapeHealth | null {
  const fields = Object(json) as Record<string, unknown>;
  const counts = COUNTS.flatMap((key) => {
    const n = fields[key] ?? fields[key.replace(/[A-Z]/g, '_$&').toLowerCase()];
    return typeof n === 'number' && Number.isSafeInteger(n) && n >= 0 ? [[key, n] as const] : [];
  });
  const wanted = [fields['wanted']].flat().slice(0, WANTED_NAMES_MAX)
    .filter((name): name is string => typeof name === 'string' && /^[\w-]{1,32}$/.test(name));
  return counts.length === 0 ? null : { ...Object.fromEntries(counts), wanted };
}
