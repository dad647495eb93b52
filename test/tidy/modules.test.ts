/** The program has no unused exports and no import cycles. */
import { readFileSync, readdirSync } from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { repoDir } from '../lib/shared.js';
import { directoryCycles, directoryImports, graphOf, importCycles, unusedExports } from
  './module_graph.js';

const ENTRIES = [
  'host/index.ts',
  // It is loaded by a computed path.
  'host/env/archive_libs.ts',
  // core/format.test looks up each name of upstream's format in them.
  'host/core/constants.ts',
  'host/core/format.ts',
];
const HAS_CHECKED_EXPORTS = /^(host|test\/lib)\//;
const IMPORTS_WHOLE_MODULE = /\bimport\(|\* as \w+ from\s+'\./;

/** The imports that close the remaining cycles between directories. */
const BACKWARD_IMPORTS = [
  // The errors are in observe/, whose logs and reports take the time from env/.
  'host/observe -> host/env',
  // The run directory locks devices and unmounts the FUSE mounts of dead daemons, and both of those
  // directories read /proc and the mount table.
  'host/env/os -> host/env/device',
  'host/env/os -> host/env/fuse',
  // Mounts, `check` and `load-metadata` look for later commits with the scanner of `repair`.
  'host/super -> host/tools',
  'host/tools/check -> host/tools/repair',
  'host/tools/dump -> host/tools/repair',
];

/** Parsing takes most of the time, so a file whose body cannot matter ends at its last import. */
function relevantText(path: string): string {
  const text = readFileSync(join(repoDir, path), 'utf8');
  if (HAS_CHECKED_EXPORTS.test(path) || IMPORTS_WHOLE_MODULE.test(text)) return text;
  return /^.*\bfrom\s+'\.[^']*';/s.exec(text)?.[0] ?? '';
}

const paths = ['host', 'test', 'bench', 'scripts'].flatMap((dir) =>
  readdirSync(join(repoDir, dir), { recursive: true, encoding: 'utf8' })
    .filter((f) => /(?<!\.d)\.[jt]s$/.test(f)).map((f) => join(dir, f)));
const graph = graphOf(Object.fromEntries(paths.map((path) => [path, relevantText(path)])));

t.test('every export of the program and of test/lib is imported', async (t) => {
  t.strictSame(unusedExports(graph, ENTRIES).filter((e) => HAS_CHECKED_EXPORTS.test(e)), [],
    'delete these, or remove their `export`');
});

t.test('the program has no import cycles', async (t) => {
  t.strictSame(importCycles(graph).filter((cycle) => cycle.startsWith('host/')), []);
});

t.test('the archive manager has none through types either', async (t) => {
  const own = new Map([...graph].filter(([path]) => path.startsWith('host/archiver/')));
  t.ok(own.size > 100);
  t.strictSame(importCycles(own, 'imports'), []);
});

t.test('the directories of the program have no further cycles, even through types', async (t) => {
  const edges = directoryImports(graph).filter((edge) => edge.startsWith('host/'));
  const forward = edges.filter((edge) => !BACKWARD_IMPORTS.includes(edge));
  t.strictSame(directoryCycles(forward), [], 'move what these directories share');

  const needless = BACKWARD_IMPORTS.filter((edge) =>
    !edges.includes(edge) || directoryCycles([...forward, edge]).length === 0);
  t.strictSame(needless, [], 'remove these from BACKWARD_IMPORTS');
});

t.test('cycles between directories are detected', async (t) => {
  const edges = directoryImports(graphOf({
    'a.ts': "import './a/deep/x.js'; import './b/x.js';",
    'a/deep/x.ts': "import '../../a.js'; import '../../loose.js';",
    'b/x.ts': "import './y.js';",
    'b/y.ts': "import type { X } from '../a/deep/x.js';",
    'loose.ts': '',
  }));
  t.strictSame(edges, ['a -> b', 'b -> a']);
  t.strictSame(directoryCycles(edges), ['a -> b -> a']);
});

t.test('unused exports are detected', async (t) => {
  t.strictSame(unusedExports(graphOf({
    'index.ts': `export { named as renamed } from './all.js'; export * as open from './open.js';
      import * as B from './b.js'; B.member(); (await import('./c.js')).lazy();`,
    'all.ts': "export * from './a.js'; export { passedOn } from './b.js';",
    'a.ts': `export interface Options {} export type Dead = 1; export const [local, dead] = [1, 2];
      export function named(o: Options) { return local; }`,
    'b.ts': 'export function member() {} export class Other {} export const passedOn = 1;',
    'c.ts': 'export function lazy() {} export function named2() {}',
    'open.ts': 'export const anything = 1;',
  }), ['index.ts']),
  ['all.ts: passedOn', 'a.ts: Dead', 'a.ts: local', 'a.ts: dead', 'b.ts: Other', 'c.ts: named2']);
});

t.test('import cycles are detected, through types only on request', async (t) => {
  const cyclic = graphOf({
    'a.ts': "import './b.js'; import './d.js';",
    'b.ts': "export * from './c.js';",
    'c.ts': "import { a } from './a.js';",
    'd.ts': "import type { A } from './a.js';",
  });
  t.strictSame(importCycles(cyclic), ['a.ts -> b.ts -> c.ts -> a.ts']);
  t.strictSame(importCycles(cyclic, 'imports'),
    ['a.ts -> b.ts -> c.ts -> a.ts', 'a.ts -> d.ts -> a.ts']);
});
