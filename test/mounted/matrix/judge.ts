/**
 * Compares what a route has returned with the site as it was. These functions have no effects.
 *
 * Every difference is a fault, unless a row of exceptions.ts describes it: the route, the files,
 * the aspect and the new value. The plan of a recovery must then have the row's sentence.
 */
import { dirname } from 'node:path';
import type { Facts } from './facts.js';
import type { Outcome } from './scenario.js';

/** What has happened to a tree since the site's earlier state. */
export type Role = 'older' | 'changed' | 'new';

export interface Exception {
  routes: readonly string[];
  /** The default is all sites. */
  site?: string;
  /** Matches KIND/PATH, without the tree. The default is all files. */
  files?: RegExp;
  /** Excludes the files that had such an aspect. */
  unless?: RegExp;
  /** The default is all trees. */
  trees?: readonly Role[];
  /** `existence` stands for the whole file. */
  aspects: RegExp;
  /** A value, or `earlier` for that from before the last changes. */
  becomes: string | RegExp;
  /** A page below docs/, and its sentence without the markup. */
  manual: readonly [page: string, sentence: string];
  /** What `recover --dry-run` prints. Every exception of a recovery has one. */
  plan?: string;
  /** The recovery's report names each of the files, in a line that matches. */
  report?: RegExp;
}

interface Difference {
  path: string;
  aspect: string;
  was: string;
  is: string;
}

export interface Verdict {
  /** The faults, by the kind of state that they concern. */
  faults: Map<string, string[]>;
  used: Set<Exception>;
}

export const NONE = 'none';

/** Only the volume itself has these. The aspects with a colon come from `observeVolume`. */
const VOLUME_ASPECTS = /^residency$|: /;

export const oneLine = (text: string): string => text.replace(/\s+/g, ' ');

function expectedOf({ memory: { latest }, recovery }: Outcome): Facts {
  return Object.fromEntries(Object.entries(latest).flatMap(([path, aspects]) => {
    const isFile = !path.startsWith('volume/');
    if (recovery !== null) return [[path, isFile ? { handle: 'valid', ...aspects } : aspects]];

    const kept = Object.entries(aspects).filter(([aspect]) => !VOLUME_ASPECTS.test(aspect));
    return isFile ? [[path, Object.fromEntries(kept)]] : [];
  }));
}

const keysOf = (a: object, b: object): string[] => Object.keys({ ...a, ...b }).sort();

function differencesOf(outcome: Outcome): Difference[] {
  const [expected, { facts }] = [expectedOf(outcome), outcome];
  if (facts === null) return [];

  const differences = keysOf(expected, facts).flatMap((path) => {
    const [before, after] = [expected[path], facts[path]];
    if (before === undefined) return { path, aspect: 'existence', was: NONE, is: 'yes' };
    if (after === undefined) return { path, aspect: 'existence', was: 'yes', is: NONE };

    return keysOf(before, after).filter((aspect) => before[aspect] !== after[aspect])
      .map((aspect) => ({ path, aspect, was: before[aspect] ?? NONE, is: after[aspect] ?? NONE }));
  });

  // A missing or added entry is one difference, although it also changes its directory.
  const changedDirs = new Set(differences.filter(({ aspect }) => aspect === 'existence')
    .map(({ path }) => dirname(path)));
  return differences.filter(({ path, aspect }) => aspect !== 'mtime' || !changedDirs.has(path));
}

function covers(exception: Exception, { route, memory }: Outcome, { path, aspect, is }: Difference):
boolean {
  const { routes, files, unless, trees, aspects, becomes } = exception;
  const [tree, ...names] = path.split('/');
  const roles: Partial<Record<string, Role>> =
    { [memory.changedTree]: 'changed', [memory.newTree]: 'new' };

  if (!routes.includes(route) || !aspects.test(aspect)) return false;
  if (files?.test(names.join('/')) === false) return false;
  if (Object.keys(memory.latest[path] ?? {}).some((each) => unless?.test(each))) return false;
  if (trees?.includes(roles[tree ?? ''] ?? 'older') === false) return false;

  if (becomes === 'earlier') return is === memory.earlier[path]?.[aspect];
  return typeof becomes === 'string' ? is === becomes : becomes.test(is);
}

function isReported({ report }: Exception, { recovery }: Outcome, path: string): boolean {
  if (report === undefined || recovery === null) return true;
  const name = new RegExp(`[ /"]${path}([ :"]|$)`);
  return recovery.report.split('\n').some((line) => report.test(line) && name.test(line));
}

export function judge(outcome: Outcome, exceptions: readonly Exception[]): Verdict {
  const verdict: Verdict = { faults: new Map(), used: new Set() };

  for (const difference of differencesOf(outcome)) {
    const { path, aspect, was, is } = difference;
    const exception = exceptions.find((each) => covers(each, outcome, difference));
    if (exception !== undefined) verdict.used.add(exception);
    if (exception !== undefined && isReported(exception, outcome, path)) continue;

    const kind = path.split('/')[1] ?? 'trees';
    const fault = `${path}: ${aspect} was ${was}, and is ${is}${
      exception === undefined ? '' : ', but the report does not name it'}`;
    verdict.faults.set(kind, [...verdict.faults.get(kind) ?? [], fault]);
  }
  return verdict;
}
