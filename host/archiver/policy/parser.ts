/**
 * Parses and validates an archive policy.
 *
 * Invariants
 *   - the result satisfies the invariants of policy.ts, has every default filled in, and fits in
 *     one xattr as JSON
 *   - any other input throws BAD_POLICY with one line that names the position and the cause
 */
import { globMatcher } from './glob.js';
import type { Policy, Rule, VerifyOnline } from './policy.js';
import { IS_DEFAULT_RULE, verifyOnlineOf } from './policy.js';
import { duration, durationOrNever, isAllowed, isNever, parseTargets } from './targets.js';
import { parseSwitch, parseUsers } from './users.js';
import { nearest, parseBytes, parseFraction, parseRate } from './values.js';
import type { Value } from './yaml.js';
import { policyError, quote, readYaml } from './yaml.js';

/** The largest input. Callers need not read more than one byte beyond it. */
export const POLICY_BYTES_MAX = 256 * 1024;
/** Leaves room for the agent's own fields in an xattr of 64 KiB. */
const STORED_BYTES_MAX = 60_000;
const PATTERN_CHARS_MAX = 1024;
const CONDITIONS = ['match', 'larger', 'smaller', 'uid', 'gid', 'project'] as const;
const MINUTE_MS = 60_000;
const DEFAULTS = { afterMs: 5 * MINUTE_MS, high: 0.85, low: 0.75, stayMs: 60 * MINUTE_MS,
  keepMs: 30 * 24 * 60 * MINUTE_MS };

function parsePattern(value: Value): string {
  const text = value.text();
  const refuse = (why: string): Error => value.error(`pattern ${quote(text)} ${why}`);
  if (text.length > PATTERN_CHARS_MAX) throw refuse(`exceeds ${PATTERN_CHARS_MAX} characters`);
  if (text.startsWith('!')) {
    throw refuse('is negated, which is not supported; put a rule for the exception first');
  }
  if (/(?:^|\/)\.\.(?:\/|$)/.test(text)) throw refuse("contains '..' and would never match");
  if (/\{[^{}]*\.\./.test(text)) throw refuse('has a range in braces; use [0-9] or {1,2,3}');
  // Paths are relative to the root of the volume, and only files are matched.
  const pattern = text.replace(/\/+/g, '/').replace(/\/$/, '/**').replace(/^(?:\.?\/)+/, '');
  try {
    globMatcher(pattern);
  } catch {
    throw refuse('is not a valid glob; check its brackets and braces');
  }
  return pattern;
}

function nonEmpty(value: Value): Value[] {
  const items = value.items();
  if (items.length === 0) throw value.error(`${value.key} is empty, so the rule would never match`);
  return items;
}

function parseIds(value: Value, bits: bigint): string[] {
  return nonEmpty(value).map((item) => item.parse(
    (text) => /^\d+$/.test(text) && BigInt(text) < 1n << bits ? String(BigInt(text)) : null,
    `a numeric id of up to ${bits} bits`));
}

function parseCopies(value: Value, targets: readonly string[]): string[] {
  const copies: string[] = [];
  for (const item of value.items()) {
    const name = item.text();
    if (!targets.includes(name)) {
      throw item.error(`unknown target ${quote(name)} (did you mean '${
        nearest(name, targets)}'?); write a list such as [${targets.join(', ')}], or [] for none`);
    }
    if (copies.includes(name)) throw item.error(`target ${name} is listed twice`);
    copies.push(name);
  }
  return copies;
}

function parseAfter(value: Value | undefined): number {
  if (value !== undefined && isNever(value)) {
    throw value.error('after cannot be never; use copies: [] for files that are not copied');
  }
  return duration(value, DEFAULTS.afterMs);
}

function parseRule(value: Value, targets: readonly string[], isLast: boolean): Rule {
  const f = value.fields([...CONDITIONS, 'copies', 'release', 'after']);
  if (f.copies === undefined) throw value.error('a rule needs copies: a list of targets, or []');
  const rule: Rule = { copies: parseCopies(f.copies, targets), release: isAllowed(f.release) };
  const size = 'a size such as 4096, 64K or 1.5GiB';
  if (f.match !== undefined) rule.match = nonEmpty(f.match).map(parsePattern);
  if (f.larger !== undefined) rule.larger = f.larger.parse(parseBytes, size);
  if (f.smaller !== undefined) rule.smaller = f.smaller.parse(parseBytes, size);
  if (f.uid !== undefined) rule.uid = parseIds(f.uid, 32n).map(Number);
  if (f.gid !== undefined) rule.gid = parseIds(f.gid, 32n).map(Number);
  if (f.project !== undefined) rule.project = parseIds(f.project, 64n);
  if (f.after !== undefined) rule.afterMs = parseAfter(f.after);
  if ((rule.larger ?? -1) + 1 >= (rule.smaller ?? Infinity)) {
    throw value.error('no size meets the limits of this rule; check larger and smaller');
  }
  const hasCondition = CONDITIONS.some((key) => f[key] !== undefined);
  if (isLast && hasCondition) {
    throw value.error('the last rule must have no condition; append a rule such as ' +
      `{copies: [${targets.join(', ')}]}`);
  }
  if (!isLast && !hasCondition) {
    throw value.error('this rule has no condition, so the rules after it never apply; put it last');
  }
  return rule;
}

function parseRules(section: Value | undefined, targets: string[]): Rule[] {
  if (section === undefined) return [{ copies: targets, release: true, [IS_DEFAULT_RULE]: true }];
  const items = section.items('a rule');
  if (items.length === 0) throw section.error('rules must have at least one entry');
  return items.map((item, i) => parseRule(item, targets, i === items.length - 1));
}

function parseRelease(section: Value | undefined): Policy['release'] {
  const f = section?.fields(['high', 'low', 'stay', 'idle', 'wait']) ?? {};
  const percentage = 'a percentage from 0% to 100%';
  const high = f.high?.parse(parseFraction, percentage) ?? DEFAULTS.high;
  const low = f.low?.parse(parseFraction, percentage) ??
    Math.min(DEFAULTS.low, Math.max(0, Number((high - 0.1).toFixed(8))));
  if (f.low !== undefined && low > high) {
    throw f.low.error(`low must not be above high (${Number((high * 100).toFixed(6))}%)`);
  }
  return { high, low, stayMs: duration(f.stay, DEFAULTS.stayMs),
    idleMs: durationOrNever(f.idle, null),
    ...f.wait === undefined ? {} : { waitMs: parseWait(f.wait) } };
}

/** `never` means that writers never wait. */
function parseWait(value: Value): number | null {
  return value.text().toLowerCase() === 'forever' ? null : durationOrNever(value, 0) ?? 0;
}

function parseKeep(value: Value | undefined): number | null {
  return value?.text().toLowerCase() === 'forever' ? null : durationOrNever(value, DEFAULTS.keepMs);
}

/** A single value is short for `{every: VALUE}`. */
function parseVerifyOnline(section: Value): VerifyOnline {
  const f = section.isMapping() ? section.fields(['every', 'rate']) : { every: section };
  const defaults = verifyOnlineOf({});
  const bytesPerSec = f.rate?.parse(parseRate, 'bytes per second, such as 32M or 32M/s');
  if (f.rate !== undefined && bytesPerSec === 0) {
    throw f.rate.error('rate must be above 0; to disable the pass, write verify_online: never');
  }
  return { everyMs: durationOrNever(f.every, defaults.everyMs),
    bytesPerSec: bytesPerSec ?? defaults.bytesPerSec };
}

function parseRescan(value: Value): number {
  const intervalMs = durationOrNever(value, null) ?? 0;
  if (intervalMs === 0) throw value.error('rescan must be an interval above 0, such as 30d');
  return intervalMs;
}

/** @throws BAD_POLICY */
export function checkPolicySize(bytes: Uint8Array, fileName: string): void {
  if (bytes.length <= POLICY_BYTES_MAX) return;
  throw policyError(fileName, `larger than ${POLICY_BYTES_MAX / 1024} KiB; is this the policy?`);
}

/** @param fileName appears in errors @throws BAD_POLICY */
export function parsePolicy(bytes: Uint8Array, fileName: string): Policy {
  checkPolicySize(bytes, fileName);
  const root = readYaml(bytes, fileName);
  const f = root.fields(['targets', 'rules', 'after', 'max_delay', 'release', 'keep', 'quotas',
    'verify_online', 'rescan', 'users', 'recall']);
  const quotas = f.quotas !== undefined && parseSwitch(f.quotas);
  if (f.targets === undefined && f.quotas === undefined) {
    throw root.error("the policy needs a 'targets' section, or 'quotas: on'");
  }
  const targets = f.targets === undefined ? [] : parseTargets(f.targets);
  const policy: Policy = {
    targets,
    rules: parseRules(f.rules, targets.map(({ name }) => name)),
    afterMs: parseAfter(f.after),
    ...f.max_delay === undefined ? {} : { maxDelayMs: durationOrNever(f.max_delay, null) },
    release: parseRelease(f.release),
    keepMs: parseKeep(f.keep),
    ...quotas ? { quotas } : {},
    ...f.verify_online === undefined ? {} : { verifyOnline: parseVerifyOnline(f.verify_online) },
    ...f.rescan === undefined ? {} : { rescanMs: parseRescan(f.rescan) },
    ...f.users === undefined ? {} : { users: parseUsers(f.users) },
    ...f.recall && { recall: f.recall.choice(['whole', 'range'], 'whole or range') },
  };
  const stored = Buffer.byteLength(JSON.stringify(policy));
  if (stored > STORED_BYTES_MAX) {
    throw (f.rules ?? root).error(`the policy needs ${stored} bytes in the volume, and the limit ` +
      `is ${STORED_BYTES_MAX}; combine rules`);
  }
  return policy;
}

/** The patterns of a valid policy as they were written, which a `Policy` does not keep. */
export function writtenPatterns(text: string):
{ rule: number; written: string; pattern: string }[] {
  const field = (mapping: Value, key: string): Value[] =>
    mapping.entries().find(([, value]) => value.key === key)?.[1].items() ?? [];
  return field(readYaml(Buffer.from(text), 'policy'), 'rules').flatMap((value, rule) =>
    field(value, 'match').map((item) =>
      ({ rule, written: item.text(), pattern: parsePattern(item) })));
}

/** The `keep` of a valid policy as it was written. */
export function writtenKeep(text: string): string | undefined {
  const entries = readYaml(Buffer.from(text), 'policy').entries();
  return entries.find(([, value]) => value.key === 'keep')?.[1].text();
}
