/** Every mutation still fits the compiled archive manager, so a refactoring fails here first. */
import { createRequire } from 'node:module';
import t from 'tap';
import type TypeScript from 'typescript';
import { compiledText, locate } from './switches.js';
import type { Edit } from './table.js';
import { MUTATIONS } from './table.js';

/** An import would scan the whole compiler for its exports, which triples the time to load it. */
const ts = createRequire(import.meta.url)('typescript') as typeof TypeScript;

/** A switch around anything else would change the precedence of operators in the control. */
function isWholeExpression(edit: Edit): boolean {
  const { start, end } = locate(edit);
  const source = ts.createSourceFile(edit[0], compiledText(edit[0]), ts.ScriptTarget.Latest);
  const matches = (node: TypeScript.Node): boolean =>
    (node.end === end && node.getStart(source) === start && ts.isExpression(node)) ||
    ts.forEachChild(node, matches) === true;
  return matches(source);
}

function problemOf(edit: Edit): string | null {
  try {
    return isWholeExpression(edit) ? null : `"${edit[1]}" is not a whole expression`;
  } catch (e) {
    return String(e);
  }
}

void t.test('each edit replaces one whole expression', async (t) => {
  for (const { name, edits } of MUTATIONS) {
    for (const problem of edits.map(problemOf)) {
      t.ok(problem === null, `${name}: ${problem ?? 'applies'}`, { diagnostic: false });
    }
  }
});

void t.test('each mutation has a name of its own', async (t) => {
  t.equal(new Set(MUTATIONS.map(({ name }) => name)).size, MUTATIONS.length);
});
