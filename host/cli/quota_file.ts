/**
 * Reads the input of `scoutfs quota-restore`: one rule per line, with comments and blank lines, in
 * any encoding and line ending that an editor may save.
 *
 * Invariant: the file system accepts every rule that is returned, so a restore cannot stop halfway
 * because of its input.
 */
import type { QuotaRule } from '../api/quota.js';
import { isAcceptedRule, parseQuotaRule } from '../api/quota.js';
import { decodeSavedText } from '../env/os/saved_text.js';
import { RULES_MAX } from '../fs/quota.js';
import { asScoutfsError, errnoError } from '../observe/errors.js';
import { printable } from '../util/text.js';

/** The longest rule has 106 characters. */
const INPUT_BYTES_MAX = 32 << 20;
const RULE_CHARS_MAX = 500;

function parseLine(text: string): QuotaRule {
  if (text.length > RULE_CHARS_MAX || /(?!\t)\p{Cc}/u.test(text)) {
    throw errnoError('EINVAL', "not a quota rule; the input must be text from 'quota-list'");
  }
  const rule = parseQuotaRule(text.replace(/\s+/g, ' ').replace(/ ?, ?/g, ',')
    .replace(/\b[a-z]\b/g, (letter) => letter.toUpperCase()));
  if (isAcceptedRule(rule)) return rule;
  throw errnoError('EINVAL', `invalid quota rule '${text}': the flag S needs the source P, U or G, `
    + 'and can select only one value of each source');
}

/** @throws EINVAL with the line number; E2BIG, without reading the rest of the input */
export async function readRules(input: AsyncIterable<Uint8Array>): Promise<QuotaRule[]> {
  const chunks: Uint8Array[] = [];
  let bytes = 0;
  for await (const chunk of input) {
    bytes += chunk.length;
    if (bytes > INPUT_BYTES_MAX) {
      throw errnoError('E2BIG', `the input is larger than ${INPUT_BYTES_MAX >> 20} MiB; it must be `
        + "a list of rules as 'quota-list' prints it");
    }
    chunks.push(chunk);
  }
  const text = decodeSavedText(Buffer.concat(chunks));
  const rules: QuotaRule[] = [];
  for (const { 0: line, index } of text.matchAll(/[^\n]+/g)) {
    const rule = (line.split('#', 1)[0] ?? '').trim();
    if (rule === '') continue;
    try {
      if (rules.push(parseLine(rule)) > RULES_MAX) {
        throw errnoError('EINVAL', `a volume can have at most ${RULES_MAX} rules`);
      }
    } catch (e) {
      const nr = index - text.slice(0, index).replaceAll('\n', '').length + 1;
      throw errnoError('EINVAL', `line ${nr}: ${printable(asScoutfsError(e).message)}`);
    }
  }
  return rules;
}
