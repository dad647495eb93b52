/**
 * Tells the administrator how to read the files while a long recovery runs.
 *
 * Invariant: the printed command runs as it stands, and needs neither the devices nor the volume.
 */
import { isoText } from '../../env/calendar.js';
import { shellWord } from '../../util/text.js';

/** A rebuild of this many files takes several minutes (docs/sizing.md). */
const LONG_RECOVERY_FILES = 1_000_000;

interface PlannedRecovery {
  /** The number of names in the catalogue. */
  files: number;
  kitPath: string;
  /** The mount point of the volume. */
  dir: string;
  /** The time that `--at` has selected. */
  atMs: number | null;
}

/** @returns lines for the plan; none if the recovery is short */
export function historyHint({ files, kitPath, dir, atMs }: PlannedRecovery): string[] {
  if (files < LONG_RECOVERY_FILES) return [];

  // A view that is left on DIR-history would keep the history service from starting.
  const view = `${dir}-during-recovery`;
  // After ransomware, the latest state is the wrong one.
  const tree = `${view}/${atMs === null ? 'latest' : isoText(atMs)}`;

  return [
    `The volume is unavailable until its ${files} files are recovered. To read them meanwhile in ${
      shellWord(tree)}, run in another terminal:`,
    `  mkdir -p ${shellWord(view)} && scoutfs archive mount --policy ${shellWord(kitPath)} ${
      shellWord(view)}`,
  ];
}
