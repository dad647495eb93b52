/**
 * The imports and exports of a set of modules. They are read from the syntax alone, which takes a
 * fraction of the time of a type check.
 */
import { createRequire } from 'node:module';
import { dirname, join } from 'node:path';
import type TS from 'typescript';

/** An import would scan the whole compiler for its exports, which triples the time to load it. */
const ts = createRequire(import.meta.url)('typescript') as typeof TS;

interface Module {
  /** Exported names, and whether each is a type that the module itself refers to. */
  exports: Map<string, boolean>;
  /** The modules of its `export *`. */
  stars: string[];
  /** The names that it takes from other modules. */
  uses: [path: string, name: string][];
  /** The modules that are loaded before it. */
  loads: string[];
  /** Those, and the modules from which it takes only types. */
  imports: string[];
}

export type Graph = Map<string, Module>;

/** How often each identifier occurs, and the literal arguments of `import()`. */
function scan(file: TS.SourceFile): { words: Map<string, number>; lazyImports: TS.Expression[] } {
  // The compiler's exports are getters, which are too slow to call for every node.
  const { forEachChild, isCallExpression, isIdentifier, SyntaxKind } = ts;
  const words = new Map<string, number>();
  const lazyImports: TS.Expression[] = [];

  const visit = (node: TS.Node): void => {
    if (isIdentifier(node)) {
      words.set(node.text, (words.get(node.text) ?? 0) + 1);
    } else if (isCallExpression(node) && node.expression.kind === SyntaxKind.ImportKeyword) {
      lazyImports.push(...node.arguments.filter(ts.isStringLiteral));
    }
    forEachChild(node, visit);
  };
  visit(file);
  return { words, lazyImports };
}

function boundNames(name: TS.BindingName): string[] {
  return ts.isIdentifier(name) ? [name.text]
    : name.elements.flatMap((e) => (ts.isBindingElement(e) ? boundNames(e.name) : []));
}

function exportedNames(node: TS.Statement): string[] {
  if (ts.isExportDeclaration(node) && node.exportClause !== undefined) {
    const clause = node.exportClause;
    return (ts.isNamedExports(clause) ? clause.elements : [clause]).map((e) => e.name.text);
  }
  const modifiers = ts.canHaveModifiers(node) ? ts.getModifiers(node) ?? [] : [];
  if (!modifiers.some((m) => m.kind === ts.SyntaxKind.ExportKeyword)) return [];
  if (modifiers.some((m) => m.kind === ts.SyntaxKind.DefaultKeyword)) return [];
  return ts.isVariableStatement(node)
    ? node.declarationList.declarations.flatMap((d) => boundNames(d.name))
    : [(node as TS.DeclarationStatement).name?.text ?? ''];
}

function parse(path: string, text: string): Module {
  const file = ts.createSourceFile(path, text,
    { languageVersion: ts.ScriptTarget.Latest, jsDocParsingMode: ts.JSDocParsingMode.ParseNone });
  const { words, lazyImports } = scan(file);
  const module: Module = { exports: new Map(), stars: [], uses: [], loads: [], imports: [] };
  // Scripts import the compiled modules.
  const resolve = (specifier: TS.Expression): string =>
    join(dirname(path), (specifier as TS.StringLiteral).text).replace(/^dist\//, '')
      .replace(/\.js$/, '.ts');
  /** Of a module that is imported whole, every name that occurs in this file counts as used. */
  const useWhole = (from: string): void => {
    for (const word of words.keys()) module.uses.push([from, word]);
  };

  for (const node of file.statements) {
    const isType = ts.isInterfaceDeclaration(node) || ts.isTypeAliasDeclaration(node);
    for (const name of exportedNames(node)) {
      module.exports.set(name, isType && (words.get(name) ?? 0) > 1);
    }
    const isImport = ts.isImportDeclaration(node);
    if (!(isImport || ts.isExportDeclaration(node)) || node.moduleSpecifier === undefined) continue;
    const from = resolve(node.moduleSpecifier);
    const isTypeOnly = isImport
      ? node.importClause?.phaseModifier === ts.SyntaxKind.TypeKeyword : node.isTypeOnly;
    module.imports.push(from);
    if (!isTypeOnly) module.loads.push(from);
    const names = isImport ? node.importClause?.namedBindings : node.exportClause;
    if (names === undefined) {
      if (!isImport) module.stars.push(from);
    } else if (ts.isNamespaceImport(names)) useWhole(from);
    else if (ts.isNamespaceExport(names)) module.uses.push([from, '*']);
    else for (const e of names.elements) module.uses.push([from, (e.propertyName ?? e.name).text]);
  }
  for (const specifier of lazyImports) useWhole(resolve(specifier));
  return module;
}

export function graphOf(sources: Record<string, string>): Graph {
  return new Map(Object.entries(sources).map(([path, text]) => [path, parse(path, text)]));
}

/**
 * The exports that no module imports, as `PATH: NAME`. A type that its own module refers to is not
 * listed, because callers use it without naming it.
 * @param entries modules whose exports all count as used
 */
export function unusedExports(graph: Graph, entries: readonly string[]): string[] {
  const used = new Set<string>();
  const use = (path: string, name: string): void => {
    used.add(`${path}: ${name}`);
    for (const star of graph.get(path)?.stars ?? []) use(star, name);
  };
  for (const path of entries) use(path, '*');
  for (const { uses } of graph.values()) for (const [path, name] of uses) use(path, name);
  return [...graph].filter(([path]) => !used.has(`${path}: *`)).flatMap(([path, { exports }]) =>
    [...exports].filter(([, isOwnType]) => !isOwnType).map(([name]) => `${path}: ${name}`))
    .filter((each) => !used.has(each));
}

/** At least one cycle of each group of modules that load each other, as `A -> B -> A`. */
export function importCycles(graph: Graph, edges: 'loads' | 'imports' = 'loads'): string[] {
  return cyclesOf([...graph].map(([path, module]) => [path, module[edges]]));
}

function cyclesOf(entries: readonly (readonly [from: string, to: readonly string[]])[]): string[] {
  const graph = new Map(entries);
  const cycles: string[] = [];
  const visited = new Set<string>();
  const visit = (path: string, above: string[]): void => {
    if (above.includes(path)) cycles.push([...above.slice(above.indexOf(path)), path].join(' -> '));
    if (visited.has(path)) return;
    visited.add(path);
    for (const next of graph.get(path) ?? []) visit(next, [...above, path]);
  };
  for (const path of graph.keys()) visit(path, []);
  return cycles;
}

/**
 * The imports between directories that have the same parent, as `A -> B`, including those of types.
 * A directory counts with everything below it, and with the entry module of its name beside it.
 */
export function directoryImports(graph: Graph): string[] {
  const directories = new Set([...graph.keys()].flatMap((path) => ancestorsOf(path).slice(0, -1)));
  const edges = new Set<string>();

  for (const [path, { imports }] of graph) {
    const sources = ancestorsOf(path);
    for (const targets of imports.map(ancestorsOf)) {
      const depth = sources.findIndex((source, i) => source !== targets[i]);
      const pair = [sources[depth] ?? '', targets[depth] ?? ''];
      if (pair.every((name) => directories.has(name))) edges.add(pair.join(' -> '));
    }
  }
  return [...edges];
}

/** `a`, `a/b` and `a/b/c` for `a/b/c.ts`. */
function ancestorsOf(path: string): string[] {
  const names = path.replace(/\.[jt]s$/, '').split('/');
  return names.map((_, i) => names.slice(0, i + 1).join('/'));
}

/** @param edges from `directoryImports` */
export function directoryCycles(edges: readonly string[]): string[] {
  const targetsOf = new Map<string, string[]>();
  for (const [from = '', to = ''] of edges.map((edge) => edge.split(' -> '))) {
    targetsOf.set(from, [...targetsOf.get(from) ?? [], to]);
  }
  return cyclesOf([...targetsOf]);
}
