/**
 * Runs single cases of other test files in this process, and keeps their results out of its TAP
 * output. Such a file may use nothing of the root test except `t.test(title, body)`.
 */
import tap, { Test } from 'tap';
import type { TestOpts } from 'tap';
import type { CaseName } from './table.js';
import { CASE_FILES } from './table.js';

type Body = (t: Test) => unknown;

export interface Outcome {
  /** The names of the failed assertions. */
  failed: string[];
  /** Exceptions. They detect nothing, because a mistyped mutation throws as well. */
  errors: string[];
}

const files = new Map<string, Map<string, Body>>();

/** Imports a test file, and collects its cases instead of running them. */
async function collect(file: CaseName[0]): Promise<Map<string, Body>> {
  const cases = new Map<string, Body>();
  const restore = tap.intercept(tap, 'test', {
    value: (title: string, body: Body) => cases.set(title, body),
  }).restore;
  try {
    await CASE_FILES[file]();
  } finally {
    restore();
  }
  return cases;
}

export async function findCases([file, title]: CaseName): Promise<Body[]> {
  const cases = files.get(file) ?? await collect(file);
  files.set(file, cases);
  return [...cases].filter(([each]) => each.includes(title)).map(([, body]) => body);
}

export async function runCase(body: Body): Promise<Outcome> {
  const outcome: Outcome = { failed: [], errors: [] };
  // TAP_GREP selects mutations, and must not skip their cases.
  const options: TestOpts = { name: 'root', grep: [] };
  const root = new Test(options);
  root.resume();
  root.parser.on('result', ({ ok, name, diag }: { ok: boolean; name: string; diag: object | null }) => {
    if (ok) return;
    if (diag !== null && 'tapCaught' in diag) outcome.errors.push(name);
    else outcome.failed.push(name);
  });
  await root.test('case', async (t) => {
    try {
      await body(t);
    } catch (e) {
      outcome.errors.push(String(e));
    }
  });
  root.end();
  return outcome;
}
