/**
 * Interprets a bucket's lifecycle rules, in the schemas of S3 and of Google Cloud Storage.
 *
 * Invariants
 *   - a rule is harmless only if it is known to be: an unknown action counts as an expiry, and an
 *     unknown condition as one that matches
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
  createdBeforeMs: number;
  /** Empty if it is harmless. */
  deletions: Deletion[];
}

const HARMLESS_IN_S3 = new Set(['ID', 'Status', 'Filter', 'Prefix', 'Tag', 'Transition',
  'NoncurrentVersionTransition', 'NoncurrentVersionExpiration', 'AbortIncompleteMultipartUpload',
  'AbortMultipartUpload', 'ExpiredObjectDeleteMarker', 'DelMarkerExpiration',
  // In MinIO, it only extends the `Days` beside it to the older versions.
  'ExpiredObjectAllVersions']);
const HARMLESS_IN_GOOGLE = new Set(['SetStorageClass', 'AbortIncompleteMultipartUpload']);
/** Google's conditions that no current object meets. The archive sets no custom time. */
const UNMET_CONDITIONS = new Set(
  ['DaysSinceNoncurrentTime', 'NoncurrentTimeBefore', 'DaysSinceCustomTime', 'CustomTimeBefore']);
/** The last time that has a date. */
const TIME_MS_MAX = 8.64e15;

function elementsOf(parent: XmlElement): XmlElement[] {
  return parent.children.filter((node): node is XmlElement => node.type === 'element');
}

function unknownDeletion({ name }: XmlElement): Deletion {
  return { ageMs: 0, fromMs: 0, unknown: name };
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
  return { name, prefixes: [prefix], createdBeforeMs: Infinity,
    deletions: isOff ? [] : elementsOf(rule).flatMap(s3Deletions) };
}

function isUnmet({ name, text }: XmlElement): boolean {
  if (name === 'IsLive') return text.trim() === 'false';
  if (name === 'NumberOfNewerVersions') return Number(text) > 0;
  return UNMET_CONDITIONS.has(name);
}

function googleRule(rule: XmlElement, name: string): Rule {
  const conditions = children(rule, 'Condition').flatMap(elementsOf);
  const named = (wanted: string): XmlElement[] => conditions.filter((c) => c.name === wanted);
  const prefixes = named('MatchesPrefix')
    .flatMap((list) => (elementsOf(list).length > 0 ? elementsOf(list) : [list]))
    .map(({ text }) => text.trim());
  const createdBeforeMs = serverTimeMs(named('CreatedBefore')[0]?.text.trim()) || Infinity;

  const [age] = named('Age');
  const deletion = age === undefined ? { ageMs: 0, fromMs: 0 } : afterDays(age);
  const deletions = children(rule, 'Action').flatMap(elementsOf)
    .filter((action) => !HARMLESS_IN_GOOGLE.has(action.name))
    .map((action) => (action.name === 'Delete' ? deletion : unknownDeletion(action)));
  return { name, prefixes: prefixes.length > 0 ? prefixes : [''], createdBeforeMs,
    deletions: conditions.some(isUnmet) ? [] : deletions };
}

export function parseRules(configuration: XmlElement): Rule[] {
  return children(configuration, 'Rule').map((rule, i) => {
    const name = field(rule, 'ID') || `#${i + 1}`;
    const isGoogle = children(rule, 'Action').flatMap(elementsOf).length > 0;
    return isGoogle ? googleRule(rule, name) : s3Rule(rule, name);
  });
}

/** When a rule deletes an object of that age, if its key can begin with `prefix`. */
export function expiriesOf(rule: Rule, prefix: string, createdMs: number): Expiry[] {
  const covers = rule.prefixes.some((each) => prefix.startsWith(each) || each.startsWith(prefix));
  if (!covers || createdMs >= rule.createdBeforeMs) return [];

  const expiries = rule.deletions.map(({ ageMs, fromMs, ...rest }) =>
    ({ rule: rule.name, atMs: Math.max(fromMs, createdMs + ageMs), ...rest }));
  return expiries.filter(({ atMs }) => atMs < TIME_MS_MAX);
}
