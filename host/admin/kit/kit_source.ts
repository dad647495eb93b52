/**
 * Decides which lines of a stored recovery kit are used: the readable ones, or the encoded copy.
 *
 *   readable part   encoded copy   used
 *   present         absent         the readable part, if it matches its checksum
 *   absent          present        the copy
 *   present         present        the copy, if both differ only in white space
 *   marked edited   either         the readable part
 *
 * Invariants
 *   - a difference between the two parts is an error or a warning, unless it is a marked edit
 *   - no message quotes a line, because it could be a secret
 */
import { errnoError } from '../../observe/errors.js';
import { CompactText, compact } from './compact_text.js';
import { firstRespacedLine, withoutWrapping } from './edited_part.js';
import { decodeCopy } from './encoded_copy.js';
import { EDITED, IDENTITY, checkTitles, checksumOf, isSignificant, verifiedLines }
  from './kit_checksum.js';
import { firstDifference, hasReadablePart } from './readable_part.js';

const MAIL_QUOTE = /^\s*>(?:[\s>]*>)? ?/;
/** With its exact length, because nothing delimits it in a compact text. */
const COMPACT_IDENTITY = /AGE-SECRET-KEY-1\w{58}/gi;
const LAYOUT_ADVICE = 'see "Restore the layout" in reference/recovery-kit.md of the manual';

export type Warn = (message: string) => void;

export interface KitLines {
  /** Trimmed, and without the title and the checksum. Readable lines keep their numbers. */
  lines: string[];
  /** What looks like an identity outside the sections. */
  looseIdentities: string[];
}

function fromReadablePart(lines: readonly string[], shown: string): KitLines {
  const outside = lines.filter((line) => !/^\s*\|/.test(line));

  return {
    lines: verifiedLines(lines, shown),
    looseIdentities: outside.flatMap((line) => line.match(IDENTITY) ?? []),
  };
}

function fromEditedPart(part: CompactText, original: readonly string[], shown: string, warn: Warn):
KitLines {
  const lines = withoutWrapping(part.lines, original);

  const nr = firstRespacedLine(lines, original);
  if (nr !== null) {
    warn(`${shown}:${nr}: the white space of this line has changed, and an edited recovery kit is `
      + `used as it is; if you did not change it, ${LAYOUT_ADVICE}`);
  }
  return fromReadablePart(lines, shown);
}

/** @throws unless the readable part has the original lines, apart from white space */
function checkAgreement(part: CompactText, original: readonly string[], shown: string, warn: Warn):
void {
  const nr = firstDifference(part, [...original, `sha256: ${checksumOf(original)}`]);
  if (nr !== null) {
    const isTruncated = nr === part.lineNrAt(part.chars.length) &&
      !/sha256:[^"]{64}/i.test(part.chars.slice(-80));
    const what = isTruncated ? 'is truncated or mistyped here'
      : 'differs from its encoded copy in this line, or lacks a line next to it';

    throw errnoError('EINVAL', `${shown}:${nr}: the recovery kit ${what}; correct it or keep only `
      + `the numbered lines, or if you have edited it, make its last line "sha256: ${EDITED}"`);
  }

  const present = new Set(part.lines.map((line) => line.trim()));
  if (original.every((line) => present.has(line))) return;

  warn(`${shown}: the white space of the recovery kit has changed, so its encoded copy is used; `
    + `before you edit the kit, ${LAYOUT_ADVICE}`);
}

function selectLines(lines: readonly string[], shown: string, warn: Warn): KitLines {
  checkTitles(lines, shown);

  const kit = new CompactText(lines);
  const copy = decodeCopy(kit, shown);
  if (copy === null) return fromReadablePart(lines, shown);

  const original = copy.text.split('\n').filter(isSignificant);
  checkTitles(original, shown);

  const part = kit.without(copy);
  if (hasReadablePart(part)) {
    // The instructions, which come before the copy, quote this mark too.
    const checksum = /sha256:(.{6})/.exec(kit.chars.slice(copy.end).toLowerCase())?.[1];
    if (checksum === EDITED) return fromEditedPart(part, original, shown, warn);

    checkAgreement(part, original, shown, warn);
  }

  const copied = compact(copy.text);
  const identities = part.chars.match(COMPACT_IDENTITY) ?? [];
  return {
    lines: original.slice(1),
    looseIdentities: identities.filter((identity) => !copied.includes(identity)),
  };
}

/** @param text with LF line ends @throws EINVAL */
export function linesOfKit(text: string, shown: string, warn: Warn): KitLines {
  const lines = text.split('\n');
  if (!lines.some((line) => MAIL_QUOTE.test(line))) return selectLines(lines, shown, warn);

  try {
    return selectLines(lines.map((line) => line.replace(MAIL_QUOTE, '')), shown, warn);
  } catch (unquotedError) {
    // Wrapping can also move a `>` of the kit itself to the start of a line.
    try {
      return selectLines(lines, shown, warn);
    } catch {
      throw unquotedError;
    }
  }
}
