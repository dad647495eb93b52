/**
 * References in comments and docs must resolve: pages of docs/ with their numbered headings and
 * traps (forest.md 5.1, net.md trap 16), members of test/vectors, links and their anchors, and
 * files of the repository.
 */
import { existsSync, readFileSync, readdirSync } from 'node:fs';
import { dirname, join } from 'node:path';
import t from 'tap';
import { repoDir } from '../lib/shared.js';

/** A page and what may follow it: numbers, alone or after a word, in a list. */
const PAGE = /(?<![\w/-])((?:[a-z]+\/)*[a-z]+\.md)\b/g;
const PLACE =
  /^(?:[ ,]*(?:(?:and|to|or) )?)(?:(sections?|[Tt]raps?|[Pp]art) )?(\d+(?:\.\d+)*)(?![\w-])/;
const REPO_FILE = /`((?:host|assembly|test|bench|docs|scripts|packaging|\.ci)\/[^`\s]*)`/g;

/** Files below `dir` with one of the endings, relative to the repository. */
function filesBelow(dir: string, endings: string[]): string[] {
  return readdirSync(join(repoDir, dir), { recursive: true, encoding: 'utf8' })
    .filter((f) => endings.some((e) => f.endsWith(e))).map((f) => join(dir, f))
    .filter((f) => !f.startsWith(join('test', 'fixtures'))).sort();
}

function textOf(path: string): string {
  return readFileSync(join(repoDir, path), 'utf8');
}

/** The numbers of a page's headings, and of its traps as `trap 3`. */
const places = new Map<string, Set<string>>();
function placesOf(page: string): Set<string> {
  let found = places.get(page);
  if (found === undefined) {
    const text = textOf(page);
    found = new Set([...text.matchAll(/^#+ (Part )?(\d+(?:\.\d+)*)\.?[ :]/gm)]
      .map((m) => `${(m[1] ?? '').toLowerCase()}${m[2] ?? ''}`));
    const traps = /^#+ (?:\d+\. )?Traps.*?$(.*?)(?=^#|$(?![\s\S]))/ms.exec(text)?.[1] ?? '';
    for (const [, nr = ''] of traps.matchAll(/^(\d+)\. /gm)) found.add(`trap ${nr}`);
    places.set(page, found);
  }
  return found;
}

/** Where a page is that is named from `from`; null when nowhere. */
function pagePath(name: string, from: string): string | null {
  return [join(dirname(from), name), name, join('docs', 'spec', name), join('docs', name),
    join('docs', 'reference', name)]
    .find((p) => p.startsWith('docs') && existsSync(join(repoDir, p))) ?? null;
}

const decisions = readdirSync(join(repoDir, 'docs', 'decisions')).filter((f) => f !== 'README.md');

/** Everything that `text`, one line of it, says of pages and that is not there. */
function missingPlaces(text: string, from: string): string[] {
  const missing = [...text.matchAll(/\bdecisions?(?: |\/0*)(\d+)/gi)].map((m) => m[1] ?? '')
    .filter((nr) => !decisions.some((d) => d.startsWith(`${nr.padStart(4, '0')}-`)))
    .map((nr) => `decision ${nr}`);
  for (const m of text.matchAll(PAGE)) {
    const name = m[1] ?? '';
    const page = pagePath(name, from);
    if (page === null) {
      missing.push(name);
      continue;
    }
    let rest = text.slice(m.index + name.length);
    let many = '';
    for (let at = PLACE.exec(rest); at !== null; at = PLACE.exec(rest)) {
      const word = at[1]?.toLowerCase() ?? many;
      many = word.endsWith('s') ? word : '';
      const kind = word.replace(/^section/, '').replace(/s$/, '');
      const place = `${kind} ${at[2] ?? ''}`.trim();
      if (!placesOf(page).has(place)) missing.push(`${name} ${place}`);
      rest = rest.slice(at[0].length);
    }
  }
  return missing;
}

/** Comments of all source files, each as one line without what begins its lines. */
const comments = ['host', 'assembly', 'test', 'bench'].flatMap((dir) => filesBelow(dir, ['.ts']))
  .flatMap((file) =>
    [...textOf(file).matchAll(/\/\*\*.*?\*\/|(?:^ *\/\/[^\n]*\n)+/gms)].map(([text]) => ({
      file, text: text.split('\n').map((l) => l.replace(/^\s*(?:\/\*\*|\*\/?|\/\/)?\s*/, ''))
        .join(' ').replace(/\*\/$/, ''),
    })));

t.test('places that comments name', async (t) => {
  t.ok(comments.length > 2000, `${comments.length} comments`);
  t.strictSame(comments.flatMap(({ file, text }) =>
    missingPlaces(text, file).map((m) => `${file}: ${m}`)), [],
  'pages, headings, traps');
});

t.test('vectors that comments name', async (t) => {
  const members = new Set(filesBelow(join('test', 'vectors'), ['.json'])
    .flatMap((f) => Object.keys(JSON.parse(textOf(f)) as object)));
  const named: [file: string, member: string][] = [];
  for (const { file, text } of comments) {
    const list = /\b(?:Source|Spec): .*?\bvectors?:? (.*?)(?:\. |\.?$)/.exec(text)?.[1] ?? '';
    const names = list.replace(/[\w-]+\.json/g, '').match(/[a-z]\w+(?:\.\w+)?/g) ?? [];
    named.push(...names.map((n): [string, string] => [file, n.split('.')[0] ?? '']));
  }
  t.ok(named.length > 30, `${named.length} names`);
  t.strictSame(named.filter(([, member]) => !members.has(member)), [], 'members of no vector file');
});

/** Targets of headings: explicit ids, and the names that headings get by themselves. */
function anchorsOf(page: string): Set<string> {
  const text = textOf(page);
  return new Set([
    ...[...text.matchAll(/<a id="([^"]+)">/g)].map((m) => m[1] ?? ''),
    ...[...text.matchAll(/^#+ (.*)$/gm)].map((m) => (m[1] ?? '').toLowerCase()
      .replace(/[^\p{L}\p{N} _-]/gu, '').replace(/ /g, '-')),
  ]);
}

const PAGES = ['README.md', 'CHANGELOG.md', 'CONTRIBUTING.md', 'SECURITY.md',
  ...filesBelow('docs', ['.md'])];

/** The relative links of a page. */
function linksOf(text: string): string[] {
  return [...text.matchAll(/\]\(([^)\s]+)\)/g)].map((m) => m[1] ?? '')
    .filter((link) => !/^[a-z]+:/.test(link));
}

function targetOf(link: string, from: string): string {
  const [path = ''] = link.split('#');
  return path === '' ? from : join(dirname(from), path);
}

function brokenLinks(text: string, from: string): string[] {
  return linksOf(text).filter((link) => {
    const anchor = link.split('#')[1];
    const target = targetOf(link, from);
    if (!existsSync(join(repoDir, target))) return true;
    return anchor !== undefined && !anchorsOf(target).has(anchor);
  });
}

t.test('decisions have numbers of their own', async (t) => {
  const numbers = decisions.map((d) => d.slice(0, 4));
  t.strictSame(numbers.filter((nr, i) => numbers.indexOf(nr) !== i), [], 'given twice');
  for (const d of decisions) {
    t.match(textOf(join('docs', 'decisions', d)), `# ${Number(d.slice(0, 4))}. `, d);
  }
});

t.test('every page is in its index', async (t) => {
  const unlisted = (dir: string, index: string, prefix = ''): string[] =>
    readdirSync(join(repoDir, dir)).filter((f) =>
      f.endsWith('.md') && f !== 'README.md' && !textOf(index).includes(`](${prefix}${f})`));
  for (const dir of ['docs/spec', 'docs/reference', 'docs/decisions']) {
    t.strictSame(unlisted(dir, join(dir, 'README.md')), [], dir);
  }
  t.strictSame(unlisted('docs', 'README.md', 'docs/'), [], 'docs');
});

t.test('the npm package has every file that its pages link to', async (t) => {
  const { files } = JSON.parse(textOf('package.json')) as { files: string[] };
  const isPacked = (path: string): boolean => ['README.md', 'LICENSE', ...files]
    .some((entry) => path === entry || path.startsWith(`${entry}/`));
  const dead = PAGES.filter(isPacked).flatMap((page) => linksOf(textOf(page))
    .filter((link) => !isPacked(targetOf(link, page))).map((link) => `${page}: ${link}`));
  t.strictSame(dead, []);
});

t.test('links, places and files that pages name', async (t) => {
  t.ok(PAGES.length > 30, `${PAGES.length} pages`);
  const missing: string[] = [];
  for (const page of PAGES) {
    const text = textOf(page);
    const files = [...text.matchAll(REPO_FILE)].map((m) => m[1] ?? '')
      .filter((f) => !/[*<{]/.test(f) && !existsSync(join(repoDir, f)));
    const plain = text.replace(/\]\([^)]*\)/g, '').replace(/[[`]/g, '').replace(/\s+/g, ' ');
    missing.push(...[...brokenLinks(text, page), ...files, ...missingPlaces(plain, page)]
      .map((m) => `${page}: ${m}`));
  }
  t.strictSame(missing, [], 'what does not exist');
});
