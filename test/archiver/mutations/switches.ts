/**
 * Compiles the mutations of `table.ts` into the archive manager as switches, so that one process
 * runs all mutants and their controls, and the manager needs no test hooks.
 *
 * A module hook turns each edited expression into `active === name ? mutated : original`. An
 * expression that is evaluated only while its module loads therefore cannot be mutated.
 */
import { readFileSync } from 'node:fs';
import { registerHooks } from 'node:module';
import type { LoadHookSync } from 'node:module';
import type { Edit } from './table.js';
import { MUTATIONS } from './table.js';

const ARCHIVER = new URL('../../../host/archiver/', import.meta.url).href;

export function compiledText(file: string): string {
  return readFileSync(new URL(file, ARCHIVER), 'utf8');
}

function patternOf(text: string): string {
  return text.split(/\s+/).map(RegExp.escape).join('\\s+');
}

/** Finds the expression of an edit. @throws unless it occurs exactly once */
export function locate([file, from, , followedBy = '']: Edit): { start: number; end: number } {
  const pattern = new RegExp(`${patternOf(from)}(?=${patternOf(followedBy)})`, 'g');
  const matches = [...compiledText(file).matchAll(pattern)];
  const [match] = matches;
  if (match === undefined || matches.length > 1) {
    throw new Error(`dist/host/archiver/${file}: "${from}${followedBy}" occurs ${
      matches.length} times; update test/archiver/mutations/table.ts`);
  }
  return { start: match.index, end: match.index + match[0].length };
}

/** @returns null for a file without mutations */
function switchedText(file: string): string | null {
  const switches = MUTATIONS.flatMap(({ name, edits }) => edits
    .filter((edit) => edit[0] === file)
    .map((edit) => ({ name, to: edit[2], ...locate(edit) })));
  if (switches.length === 0) return null;

  // Of two expressions that start at the same offset, the inner one is wrapped first.
  switches.sort((a, b) => a.end - b.end);
  const insertions = switches.flatMap(({ name, to, start, end }) => [
    { at: start, code: `(globalThis.archiverMutation === ${JSON.stringify(name)} ? (${to}) : (` },
    { at: end, code: '))' },
  ]);

  let text = compiledText(file);
  for (const { at, code } of insertions.sort((a, b) => b.at - a.at)) {
    text = text.slice(0, at) + code + text.slice(at);
  }
  return text;
}

const load: LoadHookSync = (url, context, next) => {
  const source = url.startsWith(ARCHIVER) ? switchedText(url.slice(ARCHIVER.length)) : null;
  return source === null ? next(url, context) : { format: 'module', source, shortCircuit: true };
};

/** Call it before anything imports the archive manager. */
export function installSwitches(): void {
  registerHooks({ load });
}

export async function withMutation<T>(name: string, run: () => Promise<T>): Promise<T> {
  Object.assign(globalThis, { archiverMutation: name });
  try {
    return await run();
  } finally {
    Object.assign(globalThis, { archiverMutation: null });
  }
}
