/**
 * Describes the differences between two policies, in the words of the policy file.
 *
 * Invariants
 *   - every setting is compared, also one that `PROTECTION` does not list
 *   - stating a default is no change
 *   - globs are not compared, so a rule counts as reducing protection unless it clearly does not
 */
import { timeText } from '../../env/clock.js';
import { bytesText, printable } from '../../util/text.js';
import { DEFAULT_DUMPS } from './dumps.js';
import type { Policy, Rule, TargetSpec } from './policy.js';
import { COLD_CLASSES, locationOf, maxDelayMsOf, spaceWaitMsOf, verifyOnlineOf }
  from './policy.js';
import { usersOf } from './users.js';

export interface PolicyChange {
  text: string;
  reducesProtection: boolean;
}

type Setting = string | number | boolean | null | undefined;
type Settings = Map<string, Setting>;

const TIME_UNITS = [['d', 86_400_000], ['h', 3_600_000], ['m', 60_000], ['s', 1000]] as const;
const FRACTION = /(?:^release\.(?:high|low)|Sample|\.fraction)$/;
const SIZE = /(?:^limit|\.bytes|\.bytesPerSec)$/;
/** The keys of the policy file that are not the snake case of their fields. */
const KEYS: Record<string, string> = {
  url: 's3', storageClass: 'class', 'encrypt.recipients': 'encrypt', 'encrypt.trusted': 'trust',
  'encrypt.identity': 'identity', 'verifyOnline.bytesPerSec': 'verify_online.rate',
  'users.pinMs': 'users.pin_for', 'sse.type': 'sse', 'sse.key': 'sse_key', 'lock.periodMs': 'lock',
  'lock.mode': 'lock_mode',
};

/** Null is an unlimited time. */
const amount = (value: Setting): number => (value === null ? Infinity : Number(value ?? 0));
const shrinks = (was: Setting, now: Setting): boolean => amount(now) < amount(was);
const grows = (was: Setting, now: Setting): boolean => amount(now) > amount(was);
const ends = (_: Setting, now: Setting): boolean => now === undefined;

/** By field: whether a change of its value reduces protection. */
const PROTECTION: Record<string, (was: Setting, now: Setting) => boolean> = {
  keepMs: shrinks,
  afterMs: grows,
  maxDelayMs: grows,
  'verifyOnline.everyMs': grows,
  verifyMs: grows,
  verifySample: shrinks,
  confirm: (_, now) => now === 'checksum',
  confirmSample: (was, now) => now !== undefined && shrinks(was, now),
  'dumps.keep': shrinks,
  'dumps.everyMs': (was, now) => typeof now === 'number' && now > Number(was ?? 0),
  'lock.periodMs': shrinks,
  'lock.mode': (was) => was === 'COMPLIANCE',
  'sse.type': ends,
  'encrypt.recipients': (was, now) => was !== undefined && was !== now,
  url: (was, now) => String(was).startsWith('https:') && String(now).startsWith('http:'),
};

export function durationText(ms: number): string {
  const [unit, size] = TIME_UNITS.find(([, each]) => ms >= each && ms % each === 0) ?? ['s', 1000];
  return `${ms / size}${unit}`;
}

function valueText(field: string, value: Setting): string {
  if (value === undefined) return 'none';
  if (value === null) {
    if (/^(?:keepMs|release\.waitMs|users\.pinMs)$/.test(field)) return 'forever';
    return /^(?:storageClass|dumps\.everyMs)$/.test(field) ? 'default' : 'never';
  }
  if (typeof value === 'boolean') return value ? 'on' : 'off';
  if (typeof value === 'string') return value === '' ? 'none' : value;

  if (/\.(?:from|to)Ms$/.test(field)) {
    return `${timeText({ sec: value / 1000, nsec: 0 })} UTC`;
  }
  if (field.endsWith('Ms')) return durationText(value);
  if (FRACTION.test(field)) return `${Number((value * 100).toFixed(6))}%`;
  return SIZE.test(field) ? bytesText(value) : String(value);
}

function keyOf(field: string): string {
  return KEYS[field] ?? field.replace(/(?:Ms|\.bytes|\.fraction)$/, '')
    .replace(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`);
}

function flatten(fields: object, prefix = ''): [string, Setting][] {
  return Object.entries(fields).flatMap(([name, value]: [string, unknown]) => {
    if (Array.isArray(value)) return [[prefix + name, value.toSorted().join(', ')]];
    if (typeof value === 'object' && value !== null) return flatten(value, `${prefix}${name}.`);
    return [[prefix + name, value as Setting]];
  });
}

function generalSettings(policy: Policy): Settings {
  return new Map(flatten({
    ...policy, targets: undefined, rules: undefined, maxDelayMs: maxDelayMsOf(policy),
    release: { ...policy.release, waitMs: spaceWaitMsOf(policy) },
    verifyOnline: verifyOnlineOf(policy), users: usersOf(policy) ?? false,
    quotas: policy.quotas ?? false, recall: policy.recall ?? 'whole',
  }));
}

function targetSettings(spec: TargetSpec): Settings {
  const isCold = spec.kind === 's3' && COLD_CLASSES.has(spec.storageClass ?? '');
  const confirm = spec.confirm ?? (isCold ? 'checksum' : 'read');
  const { dumps = spec.sequential === true ? null : DEFAULT_DUMPS } = spec;
  return new Map(flatten({
    ...spec, kind: undefined, confirm, verifySample: spec.verifySample ?? 1,
    confirmSample: confirm === 'checksum' ? spec.confirmSample ?? 0 : undefined,
    dumps: dumps ?? { ...DEFAULT_DUMPS, keep: 0 },
  }));
}

function settingChanges(prefix: string, last: Settings, next: Settings): PolicyChange[] {
  return [...new Set([...last.keys(), ...next.keys()])].flatMap((field) => {
    const was = last.get(field);
    const now = next.get(field);
    if (was === now) return [];

    return { text: `${prefix}${keyOf(field)}: ${valueText(field, was)} -> ${valueText(field, now)}`,
      reducesProtection: PROTECTION[field]?.(was, now) ?? false };
  });
}

/** Whether a target gets plain text, although some of `targets` are encrypted. */
export function exposesFiles(spec: TargetSpec, targets: readonly TargetSpec[]): boolean {
  return spec.encrypt === undefined && targets.some(({ encrypt }) => encrypt !== undefined);
}

function targetChanges({ targets: last }: Policy, { targets: next }: Policy): PolicyChange[] {
  const removed = last.filter((spec) => !next.some(({ name }) => name === spec.name)).map((spec) =>
    ({ text: `target ${spec.name} (${locationOf(spec)}) is removed`, reducesProtection: true }));

  return [...removed, ...next.flatMap((spec) => {
    const was = last.find(({ name }) => name === spec.name);
    if (was !== undefined) {
      return settingChanges(`target ${spec.name}: `, targetSettings(was), targetSettings(spec));
    }

    const reducesProtection = exposesFiles(spec, last);
    return { reducesProtection, text: `target ${spec.name} (${locationOf(spec)}) is added${
      reducesProtection ? ' without encryption' : ''}` };
  })];
}

function conditionsOf({ match, larger, smaller, uid, gid, project }: Rule):
[string, number | (string | number)[]][] {
  return Object.entries({ match, larger, smaller, uid, gid, project })
    .flatMap(([key, value]) => (value === undefined ? [] : [[key, value]]));
}

export function conditionText(rule: Rule): string {
  const parts = conditionsOf(rule).map(([key, value]) =>
    `${key} ${typeof value === 'number' ? bytesText(value) : value.join(', ')}`);
  return parts.length === 0 ? 'all other files' : parts.join('; ');
}

export function ruleText(rule: Rule): string {
  const { copies, release, afterMs } = rule;
  return printable(`${conditionText(rule)} -> ${copies.join(', ') || 'no copy'}`
    + (release || copies.length === 0 ? '' : ', never released')
    + (afterMs === undefined ? '' : `, after ${durationText(afterMs)}`));
}

/** Whether `wide` clearly matches every file that `narrow` matches. */
function covers(wide: Rule, narrow: Rule): boolean {
  const own = new Map(conditionsOf(narrow));
  return conditionsOf(wide).every(([key, limit]) => {
    const value = own.get(key);
    if (typeof limit !== 'number') {
      return Array.isArray(value) && value.every((each) => limit.includes(each));
    }
    return typeof value === 'number' && (key === 'larger' ? value >= limit : value <= limit);
  });
}

/** The old rules whose files can fall under the new rule at `index`. */
function predecessors(last: Policy, next: Policy, rule: Rule, index: number): Rule[] {
  const end = last.rules.findIndex((old) => covers(old, rule));
  return last.rules.slice(0, end + 1)
    .filter((old) => !next.rules.slice(0, index).some((earlier) => covers(earlier, old)));
}

function ruleLosses(last: Policy, next: Policy): PolicyChange[] {
  return next.rules.flatMap((rule, index) => {
    const olds = predecessors(last, next, rule, index).filter(({ copies }) => copies.length > 0);
    const lost = new Set(olds.flatMap(({ copies }) => copies)
      .filter((name) => !rule.copies.includes(name)));
    const isLater = olds.some((old) => (old.afterMs ?? rule.afterMs) !== undefined &&
      (rule.afterMs ?? next.afterMs) > (old.afterMs ?? last.afterMs));

    const effects = [
      ...lost.size > 0 ? [`no longer copied to ${[...lost].join(', ')}`] : [],
      ...isLater && rule.copies.length > 0 ? ['copied later'] : [],
      ...rule.release && rule.copies.length > 0 && olds.some((old) => !old.release)
        ? ['no longer kept online'] : [],
    ];
    return effects.map((effect) => ({ reducesProtection: true,
      text: `rule ${index + 1} (${conditionText(rule)}): files are ${effect}` }));
  });
}

function ruleChanges(last: Policy, next: Policy): PolicyChange[] {
  if (JSON.stringify(last.rules) === JSON.stringify(next.rules)) return [];

  const onlyIn = (own: Policy, other: Policy, verb: string): string[] => {
    const others = new Set(other.rules.map((rule) => JSON.stringify(rule)));
    return own.rules.flatMap((rule, index) =>
      (others.has(JSON.stringify(rule)) ? [] : `rule ${index + 1} ${verb}: ${ruleText(rule)}`));
  };
  const edits = [...onlyIn(last, next, 'was'), ...onlyIn(next, last, 'is now')];
  const texts = edits.length > 0 ? edits : ['the order of the rules changes'];

  return [...ruleLosses(last, next), ...texts.map((text) => ({ text, reducesProtection: false }))];
}

/** Those that reduce protection come first. */
export function policyChanges(last: Policy, next: Policy): PolicyChange[] {
  const changes = [...targetChanges(last, next), ...ruleChanges(last, next),
    ...settingChanges('', generalSettings(last), generalSettings(next))];

  return changes.map((change) => ({ ...change, text: printable(change.text) }))
    .sort((a, b) => Number(b.reducesProtection) - Number(a.reducesProtection));
}

export function changeLine({ text, reducesProtection }: PolicyChange): string {
  return `${reducesProtection ? 'less protection' : 'change'}: ${text}`;
}
