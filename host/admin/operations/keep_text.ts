/**
 * What `policy`, `takeover` and `status` say about a shorter `keep`.
 */
import type { KeepChange } from '../../archiver.js';
import { utcText } from '../../archiver.js';
import { ageText, bytesText, counted } from '../../util/text.js';

const keepText = (ms: number | null): string => (ms === null ? 'forever' : ageText(ms));

export function keepChangeText({ fromMs, toMs, due, later }: KeepChange, nowMs: number): string {
  const amount = ({ objects, bytes }: KeepChange['due']): string =>
    `${counted(objects, 'object')} (${bytesText(bytes)})`;
  return `keep is shortened from ${keepText(fromMs)} to ${keepText(toMs)}, which deletes the `
    + `history before ${utcText(Math.max(0, nowMs - toMs))}: ${amount(due)} of deleted files and `
    + `earlier versions, ${amount(later)} later, and such versions in containers that are in use`;
}

export function holdText({ keepMs, leftMs }: { keepMs: number | null; leftMs: number }): string {
  return `the earlier keep (${keepText(keepMs)}) stays in force for ${ageText(leftMs)}; to apply `
    + "the shorter one now, run 'scoutfs archive policy --confirm'";
}
