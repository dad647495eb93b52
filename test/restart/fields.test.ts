/**
 * A restart forgets no state: field_table.ts declares every field of the daemon's classes, and the
 * declarations hold for the objects of a simulated mount. Read-only constructor parameters are
 * dependencies, and need no declaration.
 */
import { readFileSync, readdirSync } from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import ts from 'typescript';
import { ROOT_INO } from '../../host/core/constants.js';
import { FileLockMode } from '../../host/net/file_lock_messages.js';
import { repoDir } from '../lib/shared.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import { simRestart } from '../lib/simrestart.js';
import { SimWorld } from '../lib/simworld.js';
import { FIELD_TABLE } from './field_table.js';

const HOST_DIR = join(repoDir, 'host');
const SOURCES = /^(fuse|fs|mount|net|super|observe|env\/fuse)(\/.*)?\.ts$/;
const OTHER_SOURCES = ['disk/data_buffer.ts', 'disk/held_blocks.ts', 'env/device/claim.ts',
  'env/os/busy_poll.ts'];
/** Carried fields that a simulated mount lacks, and that no `save` method of their class names. */
const SAVED_INDIRECTLY = ['Channel.waiting', 'MountMetrics.agentFile', 'Mount.fuse', 'Mount.client',
  'Mount.session', 'Mount.usesStoredKey', 'Mount.vol'];
const TABLE = new Map(FIELD_TABLE.trim().split(/\n+(?=\w)/).map((entry) => {
  const [name = '', ...fields] = entry.split(/:?\s+/);
  return [name, fields];
}));

function fieldsOf(member: ts.ClassElement): (ts.PropertyDeclaration | ts.ParameterDeclaration)[] {
  if (ts.isPropertyDeclaration(member)) return [member];
  if (!ts.isConstructorDeclaration(member)) return [];
  return member.parameters
    .filter((p) => p.modifiers?.every((m) => m.kind !== ts.SyntaxKind.ReadonlyKeyword) === true);
}

function classesIn(path: string): ts.ClassDeclaration[] {
  const text = readFileSync(join(HOST_DIR, path), 'utf8');
  if (!text.includes('class ')) return [];

  const source = ts.createSourceFile(path, text, ts.ScriptTarget.Latest, true);
  return source.statements.filter(ts.isClassDeclaration);
}

const CLASSES = readdirSync(HOST_DIR, { recursive: true, encoding: 'utf8' })
  .filter((path) => SOURCES.test(path)).concat(OTHER_SOURCES).flatMap(classesIn);
/** The classes whose objects `carried` has copied. */
const compared = new Set<string>();

/** As `Class.field`. */
function fieldsIn(c: ts.ClassDeclaration): string[] {
  const name = c.name?.text ?? '';
  if (TABLE.get(name)?.[0] === '*') return [`${name}.*`];
  return c.members.flatMap(fieldsOf).map((field) => `${name}.${field.name.getText()}`);
}

/** The fields that are declared as carried, and that the class's `save` does not name. */
function unsavedIn(c: ts.ClassDeclaration): string[] {
  const name = c.name?.text ?? '';
  const words = c.members.find((m) => m.name?.getText() === 'save')?.getText().split(/\W+/) ?? [];
  return (TABLE.get(name) ?? []).filter((field) => field.startsWith('+'))
    .filter((field) => !words.includes(field.slice(1))).map((field) => `${name}.${field.slice(1)}`);
}

function isObject(value: unknown): value is Record<string, unknown> {
  return typeof value === 'object' && value !== null;
}

function elementsOf(value: unknown): unknown[] | null {
  if (value instanceof Map || value instanceof Set) return [...value as Iterable<unknown>];
  return Array.isArray(value) ? value as unknown[] : null;
}

function marked(object: object, mark: '+' | '-'): string[] | undefined {
  return TABLE.get(object.constructor.name)?.filter((field) => field.startsWith(mark))
    .map((field) => field.slice(1));
}

/** The fields that are declared as empty and are not, in all objects that `root` leads to. */
function notEmpty(root: object): string[] {
  const found: string[] = [];
  const reached = new Set<unknown>([root]);
  for (const value of reached) {
    for (const element of elementsOf(value) ?? []) reached.add(element);
    if (!isObject(value) || !TABLE.has(value.constructor.name)) continue;

    for (const child of Object.values(value)) reached.add(child);
    found.push(...(marked(value, '-') ?? [])
      .filter((field) => Boolean(elementsOf(value[field])?.length ?? value[field]))
      .map((field) => `${value.constructor.name}.${field}`));
  }
  return found;
}

/** A deep copy that has only the carried fields of declared classes. */
function carried(value: unknown, above: unknown[] = []): unknown {
  if (!isObject(value)) return typeof value === 'function' ? null : value;
  if (above.includes(value)) return 'cycle';

  const copy = (child: unknown): unknown => carried(child, [...above, value]);
  if (Symbol.iterator in value) return Array.from(value as Iterable<unknown>, copy);

  compared.add(value.constructor.name);
  const fields = marked(value, '+') ?? Object.keys(value);
  return Object.fromEntries(fields.map((field) => [field, copy(value[field])]));
}

async function makeState({ kernel, client }: SimMount): Promise<void> {
  const { ino } = await kernel.create(ROOT_INO, 'file');
  await kernel.write(ino, 0, new Uint8Array(10_000));
  await kernel.read(ino, 0, 100);
  await kernel.unlink(ROOT_INO, 'file');
  await kernel.fsync(ino);
  await client.fileLocks?.set({
    ino, isFlock: false, owner: 1n, mode: FileLockMode.exclusive, pid: 1, uid: 7,
    start: 0n, end: 9n,
  }, 1, false, { signalled: false, onSignal: null });

  client.fs.openedInodes.opened(ino);
  client.loops.compactDelayMs = 1234;
  client.holdFiles.dumpSec = 5;
  client.corruption.scrubSec = 6;
}

t.test('every field is declared', (t) => {
  const fields = CLASSES.flatMap(fieldsIn);
  const declared = [...TABLE]
    .flatMap(([name, list]) => list.map((field) => `${name}.${field.replace(/^[+-]/, '')}`));

  t.strictSame(fields.filter((field) => !declared.includes(field)), [],
    'declare each new field in test/restart/field_table.ts; if a restart must not lose it, add it '
    + "to its class's save and restore, or make Pause wait until it is empty");
  t.strictSame(declared.filter((field) => !fields.includes(field)), [],
    'remove the fields that no longer exist from test/restart/field_table.ts');
  t.end();
});

t.test('the declarations hold for a simulated mount', async (t) => {
  const world = new SimWorld(1);
  const volume = await simVolume(world, { syncLog: true });
  const m = await world.run(SimMount.start(world.host(1), volume));
  await world.run(makeState(m));
  t.ok(notEmpty(m.client).includes('LockClient.locks'), 'a serving mount is not empty');

  let before: unknown;
  await world.run(simRestart(m, {
    atCut: () => {
      t.strictSame(notEmpty(m.client), [], 'empty fields are empty at the cut');
      before = carried([m.client, m.kernel.nodes]);
    },
    restored: () => {
      t.strictSame(carried([m.client, m.kernel.nodes]), before, 'carried fields are restored');
    },
  }));

  const others = CLASSES.filter((c) => !compared.has(c.name?.text ?? ''));
  t.strictSame(others.flatMap(unsavedIn).sort(), SAVED_INDIRECTLY.toSorted(),
    'the other classes save their carried fields');
});
