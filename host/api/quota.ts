/**
 * The library's representation of quota rules, and their text form.
 *
 * A rule limits inode creation or data allocation by the total with a given name. Of all matching
 * rules, the one that sorts highest applies. The commands print and parse this text:
 *
 *   PRIO V,S,F V,S,F V,S,F OP LIMIT RF      7 13,L,- 22222,U,S 1,L,- D 1000000 -
 *
 *   V value   S source L literal, P project, U user, G group   F S selects by the value
 *   OP I creation of inodes, D allocation of data              RF C compares the total's count
 *
 * LIMIT may have a size suffix: 100Gi.
 *
 * Spec: quota.md 1 and 2; cli.md 1.4.
 */
import { scaleSize } from '../util/size.js';
import type { QuotaRule as StoredRule } from '../fs/ioctl/table.js';
import { compareRules, mayBeAdded } from '../fs/quota_rule.js';
import { errnoError } from '../observe/errors.js';

const SOURCES = ['literal', 'project', 'user', 'group'] as const;
const OPERATIONS = ['inode', 'data'] as const;
const SOURCE_LETTERS = 'LPUG';
const OPERATION_LETTERS = 'ID';
const NAMES = 3;
const FIELDS = 7;
const PRIO_MAX = 255n;
const U64_SPAN = 1n << 64n;
const PRIO_WIDTH = 3;

/** The source of one part of the total's name: the literal value or an attribute. */
export type QuotaSource = (typeof SOURCES)[number];

export interface QuotaName {
  value: bigint;
  /** a number if the stored source is unknown */
  source: QuotaSource | number;
  /** The rule applies only to operations whose attribute equals the value. */
  select: boolean;
}

export interface QuotaRule {
  /** 0 to 255; higher priorities take precedence */
  priority: number;
  names: readonly [QuotaName, QuotaName, QuotaName];
  /** creation of inodes or allocation of data */
  operation: (typeof OPERATIONS)[number] | number;
  limit: bigint;
  /** Compare the number of xattrs in the total instead of their sum. */
  count: boolean;
}

type Stored = ReturnType<typeof StoredRule.decode>;

function numberOf(list: readonly string[], value: string | number): number {
  return typeof value === 'number' ? value : list.indexOf(value);
}

/** The rule as the ioctls encode it. */
export function storedRule(r: QuotaRule): Stored {
  return {
    prio: r.priority, limit: r.limit, ruleFlags: Number(r.count),
    op: numberOf(OPERATIONS, r.operation),
    nameVal: r.names.map((n) => n.value),
    nameSource: r.names.map((n) => numberOf(SOURCES, n.source)),
    nameFlags: r.names.map((n) => Number(n.select)),
  };
}

export function ruleFromStored(s: Stored): QuotaRule {
  const name = (i: number): QuotaName => {
    const source = s.nameSource[i] ?? 0;
    return {
      value: s.nameVal[i] ?? 0n, source: SOURCES[source] ?? source, select: s.nameFlags[i] === 1,
    };
  };
  return {
    priority: s.prio, names: [name(0), name(1), name(2)], operation: OPERATIONS[s.op] ?? s.op,
    limit: s.limit, count: s.ruleFlags === 1,
  };
}

function plain(r: QuotaRule): Parameters<typeof compareRules>[0] {
  const s = storedRule(r);
  return {
    ...s, nameSource: Uint8Array.from(s.nameSource), nameFlags: Uint8Array.from(s.nameFlags),
  };
}

/** Comparator that sorts rules by descending precedence. */
export function byDecision(a: QuotaRule, b: QuotaRule): number {
  return compareRules(plain(b), plain(a));
}

/** Whether the file system would add the rule. */
export function isAcceptedRule(r: QuotaRule): boolean {
  return mayBeAdded(plain(r));
}

/** One line as the commands print it. */
export function quotaRuleText(r: QuotaRule): string {
  const letter = (letters: string, nr: number): string => letters[nr] ?? String(nr);
  const s = storedRule(r);
  const names = r.names.map((n, i) =>
    `${n.value},${letter(SOURCE_LETTERS, s.nameSource[i] ?? 0)},${n.select ? 'S' : '-'}`);
  return [String(r.priority).padStart(PRIO_WIDTH), ...names, letter(OPERATION_LETTERS, s.op),
    r.limit, r.count ? 'C' : '-'].join(' ');
}

/** @throws EINVAL naming the invalid part */
export function parseQuotaRule(text: string): QuotaRule {
  const wrong = (what: string, part: string, want: string): never => {
    throw errnoError('EINVAL',
      `invalid quota rule '${text.trim()}': ${what} '${part}' must be ${want}`);
  };
  // The unit of the limit may be a word of its own.
  const fields = text.trim().replace(/(?<=\d)[ \t]+(?=[kmgtp]i?b?[ \t]+\S+$)/i, '').split(/[ \t]+/);
  if (fields.length !== FIELDS) {
    throw errnoError('EINVAL', `invalid quota rule '${text.trim()}': it must have ${FIELDS} parts, `
      + `PRIO V,S,F V,S,F V,S,F OP LIMIT RF, and has ${text.trim() === '' ? 0 : fields.length}`);
  }
  const number = (what: string, part: string, max: bigint): bigint => {
    const n = /^(0[xX][0-9a-fA-F]+|[0-9]+)$/.test(part) ? cNumber(part) : null;
    return n === null || n > max ? wrong(what, part, `a number from 0 to ${max}`) : n;
  };
  const letter = (what: string, part: string, letters: string): number => {
    const i = part.length === 1 ? letters.indexOf(part) : -1;
    return i < 0 ? wrong(what, part, `one of ${letters}`) : i;
  };
  const [prio = '', ...rest] = fields;
  const name = (i: number): QuotaName => {
    const part = rest[i] ?? '';
    const [value = '', source = '', flag = '', ...more] = part.split(',');
    if (more.length > 0 || flag === '') wrong(`name ${i + 1}`, part, 'VALUE,SOURCE,FLAG');
    return {
      value: number(`value of name ${i + 1}`, value, U64_SPAN - 1n),
      source: SOURCES[letter(`source of name ${i + 1}`, source, SOURCE_LETTERS)] ?? 0,
      select: letter(`flag of name ${i + 1}`, flag, '-S') === 1,
    };
  };
  const priority = Number(number('priority', prio, PRIO_MAX));
  const names = [name(0), name(1), name(2)] as const;
  const [op = '', limit = '', flag = ''] = rest.slice(NAMES);
  return {
    priority, names, operation: OPERATIONS[letter('operation', op, OPERATION_LETTERS)] ?? 0,
    limit: withUnit(limit) ?? number('limit', limit, U64_SPAN - 1n),
    count: letter('flag', flag, '-C') === 1,
  };
}

/** @returns null unless the text is a 64-bit size with a unit */
function withUnit(text: string): bigint | null {
  const [, whole, rest = ''] = /^(\d{1,20})(.*)$/.exec(text) ?? [];
  const bytes = whole === undefined ? null : scaleSize(BigInt(whole), rest);
  return bytes !== null && bytes < U64_SPAN ? bytes : null;
}

/** Parses as C does: a leading 0 means octal. */
function cNumber(text: string): bigint | null {
  if (!/^0[0-9]+$/.test(text)) return BigInt(text);
  return /^0[0-7]+$/.test(text) ? BigInt(`0o${text.slice(1)}`) : null;
}
