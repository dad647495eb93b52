/**
 * The public types of a package as a graph in plain JSON, and the rules for compatible changes.
 *
 * The graph is structural: comments, private members, file names and the names of types that are
 * not exported do not appear in it. Types of the language and of Node are recorded by name.
 *
 * Whether a change is compatible depends on who creates the value. A result may gain members but
 * not lose any; an argument may gain optional members only. The direction starts as `result` at
 * each exported value and reverses at each parameter. An exported type on its own has no
 * direction: it must keep its members, and the functions that use it decide the rest.
 */
import ts from 'typescript';

/** An index into `TypeGraph.types`, or a primitive or literal type as TypeScript prints it. */
type Ref = number | string;

interface Signature {
  params: Ref[];
  required: number;
  result: Ref;
}

interface ObjectType {
  kind: 'object';
  members: Record<string, Ref>;
  optional?: string[];
  /** It has private members, so only the package can create it. */
  opaque?: true;
  calls?: Signature[];
  constructs?: Signature[];
}

type TypeNode = ObjectType | { kind: 'union'; of: Ref[] } |
  { kind: 'builtin'; name: string; args: Ref[] };

export interface TypeGraph {
  exportedValues: Record<string, Ref>;
  exportedTypes: Record<string, Ref>;
  types: TypeNode[];
}

class Describer {
  readonly types: TypeNode[] = [];
  private readonly refs = new Map<ts.Type, number>();
  private readonly checker: ts.TypeChecker;

  constructor(private readonly program: ts.Program) {
    this.checker = program.getTypeChecker();
  }

  ref(type: ts.Type): Ref {
    if ((type.flags & ts.TypeFlags.TypeParameter) !== 0) return 'unknown';
    const isComposite = type.isUnionOrIntersection() || (type.flags & ts.TypeFlags.Object) !== 0;
    if (!isComposite) return this.checker.typeToString(type);
    let ref = this.refs.get(type);
    if (ref === undefined) {
      // Reserved first, because types can be recursive.
      ref = this.types.push({ kind: 'union', of: [] }) - 1;
      this.refs.set(type, ref);
      this.types[ref] = this.node(type);
    }
    return ref;
  }

  private node(type: ts.Type): TypeNode {
    const { checker } = this;
    if (type.isUnion()) return { kind: 'union', of: type.types.map((t) => this.ref(t)) };
    const symbol = type.getSymbol();
    const isNamedBuiltin = symbol !== undefined && !symbol.name.startsWith('__') &&
      (symbol.flags & ts.SymbolFlags.Type) !== 0 && this.isBuiltin(symbol);
    if (!isNamedBuiltin && !checker.isTupleType(type)) return this.object(type);
    const isGeneric = ((type as ts.ObjectType).objectFlags & ts.ObjectFlags.Reference) !== 0;
    const args = isGeneric ? checker.getTypeArguments(type as ts.TypeReference) : [];
    return { kind: 'builtin', name: symbol?.name ?? 'tuple', args: args.map((t) => this.ref(t)) };
  }

  private object(type: ts.Type): ObjectType {
    const node: ObjectType = { kind: 'object', members: {} };
    for (const member of type.getProperties()) {
      if (member.name === 'prototype' || this.isBuiltin(member)) continue;
      if (!isPublic(member.valueDeclaration)) {
        node.opaque = true;
        continue;
      }
      // Members named by a symbol have a number appended that differs between compilations.
      const name = member.name.replace(/^__(@\w+)@\d+$/, '$1');
      const isOptional = (member.flags & ts.SymbolFlags.Optional) !== 0;
      node.members[name] = this.declared(member, isOptional);
      if (isOptional) (node.optional ??= []).push(name);
    }
    for (const { keyType, type: value } of this.checker.getIndexInfosOfType(type)) {
      node.members[`[${this.checker.typeToString(keyType)}]`] = this.ref(value);
    }
    const calls = type.getCallSignatures();
    const constructs = type.getConstructSignatures().filter((s) => isPublic(s.declaration));
    if (calls.length > 0) node.calls = calls.map((s) => this.signature(s));
    if (constructs.length > 0) node.constructs = constructs.map((s) => this.signature(s));
    return node;
  }

  private signature(s: ts.Signature): Signature {
    const isOptional = s.parameters.map(({ valueDeclaration: d }) => d !== undefined &&
      ts.isParameter(d) && (d.questionToken ?? d.dotDotDotToken) !== undefined);
    return {
      params: s.parameters.map((p, i) => this.declared(p, isOptional[i] === true)),
      required: isOptional.lastIndexOf(false) + 1,
      result: this.ref(s.getReturnType()),
    };
  }

  /** The type of a member or parameter, without the `undefined` that being optional adds. */
  private declared(symbol: ts.Symbol, isOptional: boolean): Ref {
    const type = this.checker.getTypeOfSymbol(symbol);
    if (!isOptional || !type.isUnion()) return this.ref(type);
    const of = type.types.map((t) => this.ref(t)).filter((ref) => ref !== 'undefined');
    return of.length === 1 ? of[0] ?? 'never' : this.types.push({ kind: 'union', of }) - 1;
  }

  private isBuiltin(symbol: ts.Symbol): boolean {
    const file = symbol.declarations?.[0]?.getSourceFile();
    return file !== undefined && (this.program.isSourceFileDefaultLibrary(file) ||
      file.fileName.includes('/@types/node/'));
  }
}

function isPublic(declaration: ts.Declaration | undefined): boolean {
  if (declaration === undefined) return true;
  const name = ts.getNameOfDeclaration(declaration);
  return (name === undefined || !ts.isPrivateIdentifier(name)) &&
    (ts.getCombinedModifierFlags(declaration) & ts.ModifierFlags.NonPublicAccessibilityModifier) === 0;
}

/** Describes what each declaration file exports. One compilation serves all of them. */
export function describeTypes(entries: readonly string[], typeRoots: string[] = []): TypeGraph[] {
  const program = ts.createProgram(entries, {
    strict: true, skipLibCheck: true, module: ts.ModuleKind.NodeNext,
    lib: ['lib.es2023.d.ts'], typeRoots, types: typeRoots.length > 0 ? ['node'] : [],
  });
  const checker = program.getTypeChecker();
  return entries.map((entry) => {
    const describer = new Describer(program);
    const graph: TypeGraph = { exportedValues: {}, exportedTypes: {}, types: describer.types };
    const add = (module: ts.Symbol, prefix: string): void => {
      for (const exported of checker.getExportsOfModule(module)) {
        const name = prefix + exported.name;
        const symbol = (exported.flags & ts.SymbolFlags.Alias) === 0 ? exported
          : checker.getAliasedSymbol(exported);
        if ((symbol.flags & ts.SymbolFlags.Module) !== 0) {
          add(symbol, `${name}.`);
          continue;
        }
        const isTypeOnly = exported.declarations?.some(ts.isTypeOnlyExportDeclaration) === true;
        if ((symbol.flags & ts.SymbolFlags.Value) !== 0 && !isTypeOnly) {
          graph.exportedValues[name] = describer.ref(checker.getTypeOfSymbol(symbol));
        }
        if ((symbol.flags & ts.SymbolFlags.Type) !== 0) {
          graph.exportedTypes[name] = describer.ref(checker.getDeclaredTypeOfSymbol(symbol));
        }
      }
    };
    const file = program.getSourceFile(entry);
    const module = file === undefined ? undefined : checker.getSymbolAtLocation(file);
    if (module === undefined) throw new Error(`${entry}: not a module`);
    add(module, '');
    return graph;
  });
}

/** Who creates a value: the package (`result`), the application (`argument`), or unknown. */
type Direction = 'result' | 'argument' | 'none';
const REVERSED = { result: 'argument', argument: 'result', none: 'none' } as const;

/** The primitive type of a literal type; null for any other. */
function primitiveOf(ref: Ref): string | null {
  if (typeof ref === 'number') return null;
  if (ref.startsWith('"')) return 'string';
  if (/^-?\d/.test(ref)) return ref.endsWith('n') ? 'bigint' : 'number';
  return null;
}

/** Whether every value of `narrow` is one of `wide`, judging by names. */
function isWithin(narrow: Ref, wide: Ref): boolean {
  return wide === 'unknown' || wide === 'any' || wide === 'void' || wide === primitiveOf(narrow);
}

class Comparison {
  /** The pairs being compared, which are assumed to be compatible when they recur. */
  private readonly open = new Set<string>();

  constructor(private readonly was: TypeGraph, private readonly now: TypeGraph) {}

  breaks(was: Ref, now: Ref, direction: Direction, path: string): string[] {
    const key = `${was} ${now} ${direction}`;
    if (this.open.has(key)) return [];
    this.open.add(key);
    const found = this.alternatives(alternativesOf(this.was, was), alternativesOf(this.now, now),
      direction, path);
    this.open.delete(key);
    return found;
  }

  /** An enumeration may gain values; a result may not gain another kind of value, such as null. */
  private alternatives(was: Ref[], now: Ref[], direction: Direction, path: string): string[] {
    const results = was.map((w) => now.map((n) => this.single(w, n, direction, path)));
    const closest = (all: string[][]): string[] =>
      all.toSorted((a, b) => a.length - b.length)[0] ?? [`${path}: is now never`];
    const lost = was.flatMap((w, i) => {
      if (direction !== 'argument' && primitiveOf(w) === null && was.length > 1) return [];
      return closest(results[i] ?? []);
    });
    const gained = direction !== 'result' ? [] : now.flatMap((n, k) =>
      primitiveOf(n) !== null && was.some((w) => primitiveOf(w) === primitiveOf(n)) ? []
        : closest(results.map((row) => row[k] ?? [])));
    return [...new Set([...lost, ...gained])];
  }

  private single(was: Ref, now: Ref, direction: Direction, path: string): string[] {
    if (direction !== 'result' && isWithin(was, now)) return [];
    if (direction !== 'argument' && isWithin(now, was)) return [];
    const a = typeof was === 'string' ? undefined : this.was.types[was];
    const b = typeof now === 'string' ? undefined : this.now.types[now];
    if (a === undefined && was === now) return [];
    if (a?.kind === 'object' && b?.kind === 'object') {
      return this.objects(a, b, a.opaque === true ? 'result' : direction, path);
    }
    if (a?.kind === 'builtin' && b?.kind === 'builtin' && a.args.length === b.args.length &&
      (a.name === b.name || (direction !== 'result' && b.name === `Readonly${a.name}`))) {
      return a.args.flatMap((arg, i) => this.breaks(arg, b.args[i] ?? 'never', direction, path));
    }
    const text = (ref: Ref, node?: TypeNode): string =>
      node?.kind === 'builtin' ? node.name : node?.kind ?? `${ref}`;
    return [`${path}: was ${text(was, a)}, is now ${text(now, b)}`];
  }

  private objects(was: ObjectType, now: ObjectType, direction: Direction, path: string): string[] {
    const isRequired = (type: ObjectType, name: string): boolean =>
      Object.hasOwn(type.members, name) && type.optional?.includes(name) !== true;
    const found = Object.entries(was.members).flatMap(([name, ref]) => {
      const at = `${path}.${name}`;
      if (!Object.hasOwn(now.members, name)) return [`${at}: removed`];
      if (direction === 'result' && isRequired(was, name) && !isRequired(now, name)) {
        return [`${at}: is now optional`];
      }
      return this.breaks(ref, now.members[name] ?? 'never', direction, at);
    });
    const required = direction !== 'argument' ? [] : Object.keys(now.members)
      .filter((name) => isRequired(now, name) && !isRequired(was, name));
    if (direction === 'argument' && now.opaque === true) found.push(`${path}: has private members`);
    const signatures = (['calls', 'constructs'] as const).flatMap((kind) =>
      (was[kind] ?? []).flatMap((old) => (now[kind] ?? [])
        .map((s) => this.signatures(old, s, direction, path))
        .toSorted((a, b) => a.length - b.length)[0] ?? [`${path}: no longer ${kind}`]));
    return [...found, ...required.map((name) => `${path}.${name}: is now required`), ...signatures];
  }

  private signatures(was: Signature, now: Signature, direction: Direction, path: string): string[] {
    const found = was.params.flatMap((param, i) => {
      const at = `${path}(parameter ${i + 1})`;
      const next = now.params[i];
      if (next === undefined) return [`${at}: removed`];
      if (direction === 'argument' && i < was.required && i >= now.required) {
        return [`${at}: is now optional`];
      }
      return this.breaks(param, next, REVERSED[direction], at);
    });
    // A callback may ignore further arguments.
    if (direction === 'result' && now.required > was.required) {
      found.push(`${path}(parameter ${now.required}): is now required`);
    }
    return [...found, ...this.breaks(was.result, now.result, direction, `${path}()`)];
  }
}

function alternativesOf(graph: TypeGraph, ref: Ref): Ref[] {
  const node = typeof ref === 'number' ? graph.types[ref] : undefined;
  return node?.kind === 'union' ? node.of : [ref];
}

/** The changes from `was` to `now` that can break an application, one line each. */
export function typeBreaks(was: TypeGraph, now: TypeGraph): string[] {
  const comparison = new Comparison(was, now);
  const of = (kind: 'exportedValues' | 'exportedTypes', direction: Direction): string[] =>
    Object.entries(was[kind]).flatMap(([name, ref]) => {
      const next = now[kind][name];
      return next === undefined ? [`${name}: no longer exported`]
        : comparison.breaks(ref, next, direction, name);
    });
  return [...new Set([...of('exportedValues', 'result'), ...of('exportedTypes', 'none')])];
}
