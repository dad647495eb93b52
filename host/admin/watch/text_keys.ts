/**
 * The alert keys of release 0.5.0, whose findings have no ids. It derives a key from the text.
 *
 * Invariants
 *   - `textKeyOf` returns what that release computes, so it never changes
 *   - it only recognizes the alerts that that release has stored, and labels ours for a downgrade
 */
import type { ShownFinding } from '../doctor/examine.js';

const KEYED_BY_SUBJECT = ['logs', 'upgrade', 'waits', 'holds', 'members'];
/** A name, which is captured, or an amount with its unit. */
const NAME_OR_AMOUNT =
  /\b((?:target|path|slot) \S+)|(?:about |at least )?\S*\d\S*(?: (?:s|min|h|d|(?:\wi)?B)\b)?/g;

/** A finding's first clause names the fault, and the rest has details. */
export function textKeyOf({ check, level, subject, text }: ShownFinding): string {
  const fault = KEYED_BY_SUBJECT.includes(check) ? '' : text.replace(/[:;,] .*/s, '')
    .replace(NAME_OR_AMOUNT, '$1').replace('may not be', 'is not')
    .replace(/(?<!(?:target|path) \S*)(?:y|ies|s)\b/g, '');
  return JSON.stringify([check, level, subject, fault]);
}

export function targetInText({ text }: ShownFinding): string | undefined {
  return /\btarget (\S+)/.exec(text)?.[1];
}
