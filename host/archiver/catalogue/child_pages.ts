/**
 * Cuts the text of an InoSet into pages that can be changed one at a time.
 *
 * The text holds differences between edges, so a page depends only on the last edge of the page
 * before it. Every page but the first begins with a comma.
 *
 * Invariants
 *   - the concatenated pages are the text of the set
 *   - a page holds whole runs, and an addition never moves a member to another page
 *   - an addition changes the end of no page but the last, so the pages can be written in
 *     ascending order and are the text of a set after each write
 */
import { lowerBound } from '../../util/lower_bound.js';
import { InoSet } from './ino_set.js';

export interface Page {
  number: number;
  text: string;
  /** The number after its last member. */
  end: number;
}

export interface Addition {
  /** The pages that change, in ascending order. */
  pages: Page[];
  /** The members that are new. */
  added: InoSet;
}

/**
 * Fills pages to half of `pageChars`, which leaves room for additions.
 * @param first the number of the first page, the end of the page before it, and the number up to
 *   which runs must stay in it
 */
export function cutPages(inos: InoSet, pageChars: number,
  first = { number: 0, base: 0, keep: 0 }): Page[] {
  const pages: Page[] = [];
  let [runs, chars, at]: [string[], number, number] = [[], 0, first.base];
  const closePage = (): void => {
    pages.push({ number: first.number + pages.length, text: runs.join(''), end: at });
    [runs, chars] = [[], 0];
  };
  for (const [start, end] of inos.runs()) {
    if (start > first.keep && chars >= pageChars / 2) closePage();
    const run = `${at === 0 ? '' : ','}${(start - at).toString(36)},${(end - start).toString(36)}`;
    runs.push(run);
    chars += run.length;
    at = end;
  }
  closePage();
  return pages;
}

/** The members of `inos` by the page that they belong in. */
function byPage(inos: InoSet, ends: readonly number[]): Map<number, number[]> {
  const limits = ends.slice(0, -1);
  return Map.groupBy(inos, (ino) => lowerBound(limits, (end) => end <= ino));
}

/**
 * Computes the pages that change when `more` is added. It reads only the pages that `more` is in.
 * @param ends the end of each page that is not empty
 * @returns null if the set must be cut again, or a page does not match `ends`
 */
export async function planAddition(more: InoSet, ends: readonly number[], pageChars: number,
  read: (page: number) => Promise<string | null>): Promise<Addition | null> {
  const [pages, added]: [Page[], number[]] = [[], []];
  for (const [number, inos] of byPage(more, ends)) {
    const [base, keep] = [ends[number - 1] ?? 0, ends[number] ?? 0];
    const text = await read(number);
    const old = text === null ? null : InoSet.parse(text.slice(number === 0 ? 0 : 1), base);
    // A member at `base` would extend the last run of the page before.
    if (old?.end !== keep || inos[0] === base) return null;
    const missing = inos.filter((ino) => !old.has(ino));
    if (missing.length === 0) continue;
    for (const ino of missing) added.push(ino);
    for (const page of cutPages(old.union(InoSet.of(missing)), pageChars, { number, base, keep })) {
      if (page.text.length > pageChars) return null;
      if (page.number !== number || page.text !== text) pages.push(page);
    }
  }
  return { pages, added: InoSet.of(added) };
}
