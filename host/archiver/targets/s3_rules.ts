/**
 * Interprets a bucket's lifecycle rules, in the schemas of S3 and of Google Cloud Storage.
 *
 * Invariants
 *   - a rule is harmless only if it is known to be: an unknown action counts as an expiry, and an
 *     unknown condition as one that matches. The expiry names that element.
 *   - only the deletion of current versions counts. A transition keeps the data.
 */
import type { XmlElement } from '@rgrove/parse-xml';
import { serverTimeMs } from '../../env/calendar.js';
import { DAY_MS } from '../tuning.js';
import { children, field } from './s3_client.js';

export interface Expiry {
  rule: string;
  atMs: number;
  /** The element that is not understood, because of which the rule counts as due. */
  unknown?: string;
}

interface Deletion {
  /** An object is deleted at this age, but not before `fromMs`. */
  ageMs: number;
  fromMs: number;
  unknown?: string;
}

export interface Rule {
  /** Its id, or else its position. */
  name: string;
  /** It applies to the keys with one of these. */
  prefixes: string[];
  suffixes: string[];
  /** It applies to the objects in one of these storage classes; null for all. */
  classes: string[] | null;
  /** The storage classes to which it moves objects. */
  transitions: string[];
  createdBeforeMs: number;
  /** Empty if it is harmless. */
  deletions: Deletion[];
}

/** Objects of one kind, as the conditions of a rule see them. */
export interface Subject {
  /** The beginning of their keys in the bucket. */
  prefix: string;
  /** The possible ends of their keys, in which `HEX_DIGIT` stands for any such digit. */
  endings: readonly string[];
  /** Those that they have or are written with. An empty name means that it is unknown. */
  classes: readonly string[];
  createdMs: number;
}

/** No key has this character. */
export const HEX_DIGIT = '\0';

const S3_FILTERS = new Set(['Prefix', 'Tag', 'And', 'ObjectSizeGreaterThan', 'ObjectSizeLessThan']);
const HARMLESS_IN_S3 = new Set(['ID', 'Status', 'Filter', 'Prefix', 'Tag', 'Transition',
  'NoncurrentVersionTransition', 'NoncurrentVersionExpiration', 'AbortIncompleteMultipartUpload',
  'AbortMultipartUpload', 'ExpiredObjectDeleteMarker', 'DelMarkerExpiration',
  // In MinIO, it only extends the `Days` beside it to the older versions.
  'ExpiredObjectAllVersions']);
const HARMLESS_IN_GOOGLE = new Set(['SetStorageClass', 'AbortIncompleteMultipartUpload']);
/** Google's conditions that no current object meets. The archive sets no custom time. */
const UNMET_CONDITIONS = new Set(
  ['DaysSinceNoncurrentTime', 'NoncurrentTimeBefore', 'DaysSinceCustomTime', 'CustomTimeBefore']);
/** Google's legacy classes count as the one that has replaced them. */
const GOOGLE_CLASSES = new Map([['STANDARD', 'STANDARD'], ['MULTI_REGIONAL', 'STANDARD'],
  ['REGIONAL', 'STANDARD'], ['DURABLE_REDUCED_AVAILABILITY', 'STANDARD'],
  ['NEARLINE', 'NEARLINE'], ['COLDLINE', 'COLDLINE'], ['ARCHIVE', 'ARCHIVE']]);
/** The last time that has a date. */
const TIME_MS_MAX = 8.64e15;

function elementsOf(parent: XmlElement): XmlElement[] {
  return parent.children.filter((node): node is XmlElement => node.type === 'element');
}

function unknownDeletion({ name }: XmlElement): Deletion {
  return { ageMs: 0, fromMs: 0, unknown: name };
}

/** The remedy is to remove the action: without the condition, it would delete more. */
function withUnknown(deletions: Deletion[], action: string, condition?: XmlElement): Deletion[] {
  if (condition === undefined) return deletions;
  const unknown = `${action} with the condition ${condition.name}`;
  return deletions.map((deletion) => ({ unknown, ...deletion }));
}

/** Garage accepts 0 days. */
function afterDays(element: XmlElement): Deletion {
  const days = Number(element.text);
  return days >= 0 ? { ageMs: days * DAY_MS, fromMs: 0 } : unknownDeletion(element);
}

function s3Deletions(element: XmlElement): Deletion[] {
  const { name, text } = element;
  if (HARMLESS_IN_S3.has(name)) return [];
  if (name === 'Expiration') return elementsOf(element).flatMap(s3Deletions);
  if (name === 'Days') return [afterDays(element)];

  const fromMs = name === 'Date' ? serverTimeMs(text.trim()) : NaN;
  return [Number.isNaN(fromMs) ? unknownDeletion(element) : { ageMs: 0, fromMs }];
}

function s3Rule(rule: XmlElement, name: string): Rule {
  const filters = children(rule, 'Filter');
  const terms = [rule, ...filters, ...filters.flatMap((filter) => children(filter, 'And'))];
  const prefix = terms.map((each) => field(each, 'Prefix')).find((text) => text !== '') ?? '';

  // The archive sets no tags. A filter by size can match any of its objects.
  const tags = terms.flatMap((each) => children(each, 'Tag'));
  const needsTag = tags.some((tag) => field(tag, 'Key') !== '');
  const isOff = needsTag || field(rule, 'Status') === 'Disabled';
  const unknown = terms.slice(1).flatMap(elementsOf).find((term) => !S3_FILTERS.has(term.name));
  const deletions = isOff ? [] : elementsOf(rule).flatMap(s3Deletions);
  return { name, prefixes: [prefix], suffixes: [''], classes: null, transitions: [],
    createdBeforeMs: Infinity, deletions: withUnknown(deletions, 'Expiration', unknown) };
}

/** A list is a repeated element, or an element with a child for each value. */
function valuesOf(list: XmlElement): string[] {
  const items = elementsOf(list);
  return (items.length > 0 ? items : [list]).map(({ text }) => text.trim());
}

function isUnmet({ name, text }: XmlElement): boolean {
  if (name === 'IsLive') return text.trim() === 'false';
  if (name === 'NumberOfNewerVersions') return Number(text) > 0;
  return UNMET_CONDITIONS.has(name);
}

/** For a condition that is not `isUnmet`. */
function isUnderstood(condition: XmlElement): boolean {
  const text = condition.text.trim();
  switch (condition.name) {
    case 'Age': case 'MatchesPrefix': case 'MatchesSuffix': return true;
    case 'IsLive': return text === 'true';
    case 'NumberOfNewerVersions': return text === '0';
    case 'CreatedBefore': return !Number.isNaN(serverTimeMs(text));
    case 'MatchesStorageClass': return valuesOf(condition).every((c) => GOOGLE_CLASSES.has(c));
    default: return false;
  }
}

function googleRule(rule: XmlElement, name: string): Rule {
  const conditions = children(rule, 'Condition').flatMap(elementsOf);
  const named = (wanted: string): XmlElement[] => conditions.filter((c) => c.name === wanted);
  const listOf = (wanted: string): string[] | null =>
    (named(wanted).length > 0 ? named(wanted).flatMap(valuesOf) : null);
  const createdBeforeMs = serverTimeMs(named('CreatedBefore')[0]?.text.trim()) || Infinity;

  const actions = conditions.some(isUnmet) ? [] : children(rule, 'Action').flatMap(elementsOf);
  const [age] = named('Age');
  const deletion = age === undefined ? { ageMs: 0, fromMs: 0 } : afterDays(age);
  const deletions = actions.filter((action) => !HARMLESS_IN_GOOGLE.has(action.name))
    .map((action) => (action.name === 'Delete' ? deletion : unknownDeletion(action)));

  return {
    name,
    prefixes: listOf('MatchesPrefix') ?? [''],
    suffixes: listOf('MatchesSuffix') ?? [''],
    classes: listOf('MatchesStorageClass'),
    transitions: actions.filter((action) => action.name === 'SetStorageClass').flatMap(valuesOf),
    createdBeforeMs,
    deletions: withUnknown(deletions, 'Delete', conditions.find((c) => !isUnderstood(c))),
  };
}

export function parseRules(configuration: XmlElement): Rule[] {
  return children(configuration, 'Rule').map((rule, i) => {
    const name = field(rule, 'ID') || `#${i + 1}`;
    const isGoogle = children(rule, 'Action').flatMap(elementsOf).length > 0;
    return isGoogle ? googleRule(rule, name) : s3Rule(rule, name);
  });
}

/** Compares as far as both reach, because anything can precede `ending`. */
function canEndWith(ending: string, suffix: string): boolean {
  for (let back = 1; back <= Math.min(ending.length, suffix.length); back++) {
    const [own, wanted = ''] = [ending.at(-back), suffix.at(-back)];
    if (own === HEX_DIGIT ? !/[\da-f]/.test(wanted) : own !== wanted) return false;
  }
  return true;
}

/** Whether a rule can apply, whatever the storage class. */
function selects(rule: Rule, { prefix, endings, createdMs }: Subject): boolean {
  return createdMs < rule.createdBeforeMs &&
    rule.prefixes.some((each) => prefix.startsWith(each) || each.startsWith(prefix)) &&
    rule.suffixes.some((suffix) => endings.some((ending) => canEndWith(ending, suffix)));
}

function canBeSameClass(a: string, b: string): boolean {
  const [first, second] = [GOOGLE_CLASSES.get(a), GOOGLE_CLASSES.get(b)];
  return first === undefined || second === undefined || first === second;
}

/** When each rule that can apply deletes such an object. */
export function expiriesOf(rules: readonly Rule[], subject: Subject): Expiry[] {
  const selecting = rules.filter((rule) => selects(rule, subject));
  const reachable = [...subject.classes, ...selecting.flatMap((rule) => rule.transitions)];
  const isReachable = (name: string): boolean => reachable.some((c) => canBeSameClass(c, name));

  return selecting.filter(({ classes }) => classes?.some(isReachable) ?? true)
    .flatMap(({ name, deletions }) => deletions.map(({ ageMs, fromMs, ...rest }) =>
      ({ rule: name, atMs: Math.max(fromMs, subject.createdMs + ageMs), ...rest })))
    .filter(({ atMs }) => atMs < TIME_MS_MAX);
}
