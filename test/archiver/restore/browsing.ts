/**
 * Runs the queries of `ls --at`, `ls --deleted` and `diff` on an `Archive`.
 */
import type { Access } from '../../../host/archiver/catalogue/access.js';
import type { DiffRow, HistoryRow } from '../../../host/archiver/restore/browse.js';
import { Browser } from '../../../host/archiver/restore/browse.js';
import { decodePath } from '../../../host/env/os/path_bytes.js';
import type { Archive, Options } from './archive.js';
import { sourceOf } from './archive.js';

type BrowseOptions = Options & { depth?: number | undefined; access?: Access };

interface Result<R> {
  rows: R[];
  /** One for each row, and `missing` or `incomplete` where they apply. */
  lines: string[];
}

export const pathOf = ({ path }: HistoryRow | DiffRow): string => path.map(decodePath).join('/');

async function run<R>(a: Archive, path: string, o: BrowseOptions,
  query: (browser: Browser) => AsyncIterable<R>, lineOf: (row: R) => string): Promise<Result<R>> {
  // The filter of these tests judges each line by itself, and needs no history.
  const access = o.access && { ...o.access, read: () => Promise.resolve() };
  await using recovery = Object.assign(await a.open(o), { access });
  const browser = new Browser(recovery, [sourceOf(path)], null, o.depth);
  const rows: R[] = [];
  for await (const row of query(browser)) rows.push(row);
  return { rows, lines: [...rows.map(lineOf), ...browser.missing.map(() => 'missing'),
    ...recovery.doubts.status(0) === 0 ? [] : ['incomplete']] };
}

export const listAt = (a: Archive, path: string, atMs: number, o: BrowseOptions = {}):
Promise<Result<HistoryRow>> =>
  run(a, path, { ...o, atMs }, (b) => b.listAt(), (row) => `${pathOf(row)} ${row.state}`);

export const listDeleted = (a: Archive, path: string, o: BrowseOptions = {}):
Promise<Result<HistoryRow>> => run(a, path, o, (b) => b.listDeleted(), (row) => [pathOf(row),
  row.state, row.removal?.isMoved === true ? 'moved' : 'deleted', row.removal?.noticedMs].join(' '));

export const diff = (a: Archive, path: string, times: [number, number?], o: BrowseOptions = {}):
Promise<Result<DiffRow>> => run(a, path, o, (b) => b.diff(...times),
  (row) => [pathOf(row), row.change, ...row.fields].join(' '));
