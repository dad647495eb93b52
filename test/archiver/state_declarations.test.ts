/** The declarations of stored state agree with the source, the reference and earlier releases. */
import { readFileSync, readdirSync } from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import type { StateKey } from '../../host/archiver/state/family.js';
import { STATE } from '../../host/archiver/state/keys.js';
import { withStateTables } from '../../host/archiver/state/reference.js';
import { State } from '../../host/archiver/state/state.js';
import { repoDir } from '../lib/shared.js';
import { SimClock } from '../lib/simclock.js';
import { AT_ONCE, ONE, Scene } from './scene.js';
import { SimCluster } from './sim_cluster.js';
import { DECLARED, HIDDEN, RELEASED, familiesOf } from './stored_state.js';

const read = (path: string): string => readFileSync(join(repoDir, path), 'utf8');

/** `arc.WORD`, also in a regular expression with alternatives, and `${ARC}WORD`. */
const NAME = /(?:\barc\\?\.|\$\{ARC(?:_SEARCHABLE)?\})(?:\((?:\?:)?)?([a-z_|]+)/g;
const COMPUTED_NAME = /\$\{ARC(_SEARCHABLE)?\}\$|\bARC(_SEARCHABLE)? \+|\bstateKeys?[(<]/;

const wordsIn = (text: string): string[] =>
  [...text.matchAll(NAME)].flatMap(([, words = '']) => words.split('|'));

t.test('the source uses no name without a declaration', async (t) => {
  const declared = new Set(DECLARED.flatMap(({ family }) => wordsIn(family.pattern)));
  const undeclared: string[] = [];
  const computing: string[] = [];
  for (const path of readdirSync(join(repoDir, 'host'), { recursive: true, encoding: 'utf8' })) {
    const text = path.endsWith('.ts') ? read(join('host', path)) : '';
    const words = wordsIn(text).filter((word) => !declared.has(word));
    undeclared.push(...words.map((word) => `${path}: arc.${word}`));
    if (COMPUTED_NAME.test(text)) computing.push(path);
  }

  t.strictSame(undeclared, [], 'declare these in host/archiver/state/keys.ts or xattrs.ts');
  t.strictSame(computing.sort(), [
    'archiver/agent/job_board.ts', 'archiver/state/calls.ts', 'archiver/state/family.ts',
    'archiver/state/keys.ts', 'archiver/state/ledger.ts', 'fs/hidden_xattrs.ts',
    'observe/archive/record.ts',
  ], 'other modules take their names from the declarations');
  t.strictSame(wordsIn('`${ARC}one.${n}` /arc\\.(?:two|three)/ "scoutfs.hide.srch.arc.four"'),
    ['one', 'two', 'three', 'four'], 'the search finds each spelling');
});

t.test('each family is declared once, and its decoding module exists', async (t) => {
  const patterns = DECLARED.map(({ family }) => family.pattern);
  t.strictSame(patterns, [...new Set(patterns)]);

  const modules = DECLARED.flatMap(({ family }) => ('decodedBy' in family ? family.decodedBy : []));
  for (const path of new Set(modules)) t.ok(read(`host/${String(path)}`), String(path));
});

t.test('the reference has the declared families', async (t) => {
  const page = read('docs/reference/archive-format.md');
  t.equal(page, withStateTables(page), 'run `npm run man` after changing a declaration');
  t.strictSame(DECLARED.filter(({ family }) => !page.includes(`| \`${family.pattern}\` |`)), []);
});

function keyOf(name: string): StateKey<unknown> {
  const xattr = HIDDEN + name;
  const key = Object.values(STATE).find((each) => familiesOf(xattr).includes(each));
  if (key === undefined) throw new Error(`${name} is no key of State`);
  return 'of' in key ? key.of(xattr.slice(key.xattr.length)) : key;
}

async function stateWith(key: StateKey<unknown>, text: string): Promise<State> {
  const state = await State.create(new SimCluster(new SimClock()).mount().volume());
  await state.file.setXattr(key.xattr, Buffer.from(text));
  return state;
}

t.test('a value of any release is read, and written back with unknown fields', async (t) => {
  const covered = RELEASED.flatMap(([name]) => familiesOf(HIDDEN + name));
  t.strictSame(Object.values(STATE).filter((key) => !covered.includes(key)), []);

  for (const [name, value] of RELEASED) {
    const key = keyOf(name);
    // A fence record is only ever replaced.
    const text = JSON.stringify(name.startsWith('arc.fence.') ? value : { later: 1, ...value });
    await using state = await stateWith(key, text);
    const decoded = await state.get(key);
    t.not(decoded, null, name);
    if (key === STATE.policy) continue;

    await state.set(key, decoded);
    t.equal(String(await state.file.getXattr(key.xattr)), text);
  }
});

t.test('only a checkpoint or a cache of the wrong shape counts as absent', async (t) => {
  const absent = new Set<string>();
  const accepted = new Set<string>();
  for (const [name, value] of RELEASED) {
    const key = keyOf(name);
    await using broken = await stateWith(key, '{');
    await t.rejects(broken.get(key), /is not JSON/, name);
    await t.rejects(broken.has(key), /is not JSON/);

    const wrong = Object.fromEntries(Object.keys(value).map((field) => [field, [false]]));
    await using state = await stateWith(key, JSON.stringify(wrong));
    t.ok(await state.has(key));
    await state.get(key).then((decoded) => (decoded === null ? absent : accepted).add(name),
      (e: unknown) => t.match(e, { errno: 'EUCLEAN', message: name }));
  }

  t.strictSame([...absent], ['arc.first_seq', 'arc.sources', 'arc.changing.0123456789abcdef',
    'arc.directories', 'arc.rescan', 'arc.unreleasable', 'arc.once', 'arc.swept', 'arc.dormant.3',
    'arc.ledgers', 'arc.audit', 'arc.auditing', 'arc.verifying', 'arc.keys', 'arc.index',
    'arc.index.paused', 'arc.verified', 'arc.moved', 'arc.moved.near', 'arc.locks.near',
    'arc.fence.10.0.0.1']);
  t.strictSame([...accepted], ['arc.cursor.copy', 'arc.reads', 'arc.audit.near', 'arc.history',
    'arc.searched', 'arc.verified.far', 'arc.cancelled', 'arc.forgotten.far', 'arc.kit'],
  'these are marks, are only compared, or lose only the malformed field');
});

t.test('a malformed record of earlier work does not stop the agent or status', async (t) => {
  const names = ['cursor.copy', 'cursor.rescan', 'rescan', 'reads', 'once', 'swept', 'audit',
    'verified'];
  for (const name of names) {
    const s = await Scene.start(ONE + AT_ONCE);
    const { xattr } = keyOf(`arc.${name}`);
    const foreign = Buffer.from(JSON.stringify({ policy: 'other', epoch: 'other', unknown: 1 }));
    await s.with(({ state }) => state.file.setXattr(xattr, foreign));
    await s.mount.write('file', Buffer.from('contents'));

    await t.resolves(s.status(), name);
    t.strictSame([await s.once(), s.offline('file')], [[], ['file']], name);
  }
});
