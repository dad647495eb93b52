/**
 * The comment that tells from which policy a file was printed:
 *
 *   # scoutfs-revision: BASE-COPY-CHECK
 *
 * BASE is the digest of that policy's meaning, so a change by a release that knows no revisions
 * alters it too. COPY is random: two prints of one policy must differ, or a second edit of one file
 * could not be told from a colleague's edit of the other. CHECK covers both.
 *
 * Invariant: a line that resembles a revision line is understood or refused, never ignored.
 */
import { hash } from 'node:crypto';
import type { Random } from '../../env/random.js';
import type { Policy } from './policy.js';
import { digestOf } from './revision.js';
import { policyError } from './yaml.js';

const COPY_BYTES = 6;
const CHECK_CHARS = 4;
const TOKEN = /(?<![\w-])([0-9a-f]{8})-([0-9a-f]{12})-([0-9a-f]{4})(?![\w-])/;
/** Only the last `#` of a run starts a match, which keeps the search linear. */
const LABEL = /^\W*scoutfs-revision\s*:|#[^\w#]*scoutfs-revision/;
const COMMENT = /(?:^\p{Cf}*|\s)#.*/u;

/** The first lines of the policy.yaml that `setup` wrote before files had revisions. */
const OLD_HEADER =
  /^# After a change, store this file in the volume:\n(?:# +scoutfs archive policy -p .*\n)?/m;

export interface Origin {
  /** The digest of the policy that was printed. */
  base: string;
  copy: string;
}

const checkOf = (base: string, copy: string): string =>
  hash('sha256', `${base}-${copy}`).slice(0, CHECK_CHARS);

/** Undoes what word processors and web pages do to text. */
const plain = (line: string): string =>
  line.normalize('NFKC').replace(/\p{Cf}/gu, '').replace(/[\p{Pd}\u2212]/gu, '-').toLowerCase();

/** The token alone counts too, because the label may be the damaged part. */
function isRevisionLine(line: string): boolean {
  const text = plain(line);
  return LABEL.test(text) || TOKEN.test(COMMENT.exec(text)?.[0] ?? '');
}

function originOf(line: string): Origin | null {
  const [, base = '', copy = '', check] = TOKEN.exec(plain(line)) ?? [];
  return check === checkOf(base, copy) ? { base, copy } : null;
}

/** @returns null for a file without a revision line @throws BAD_POLICY if it is ambiguous */
export function readOrigin(text: string, fileName: string): Origin | null {
  let found: Origin | null = null;
  for (const [index, line] of text.split('\n').entries()) {
    if (!isRevisionLine(line)) continue;

    const origin = originOf(line);
    if (origin === null || (found !== null && found.copy !== origin.copy)) {
      throw policyError(fileName, `line ${index + 1}: ${
        origin === null ? 'the revision line is damaged' : 'this is a second revision line'}; `
        + "repeat your edit in a new copy from 'scoutfs archive policy', or delete the line to "
        + 'skip the check for later changes', { line: index + 1 });
    }
    found = origin;
  }
  return found;
}

export function hasOldHeader(text: string): boolean {
  return OLD_HEADER.test(text);
}

/** YAML in front of the comment stays. */
export function withoutRevisionLine(text: string): string {
  return text.split('\n').flatMap((line) => {
    if (!isRevisionLine(line)) return [line];
    const rest = line.replace(COMMENT, '');
    return rest.trim() === '' ? [] : [rest];
  }).join('\n');
}

/** A copy of a policy for an administrator to edit. */
export function editableCopy({ policy, text }: { policy: Policy; text: string }, random: Random):
string {
  const base = digestOf(policy);
  const copy = Buffer.from(random.bytes(COPY_BYTES)).toString('hex');
  const body = withoutRevisionLine(text).replace(OLD_HEADER, '');

  return `# scoutfs-revision: ${base}-${copy}-${checkOf(base, copy)} (keep this line when you `
    + `edit)\n${body}${body.endsWith('\n') ? '' : '\n'}`;
}
