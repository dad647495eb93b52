/** The lint rule that keeps release and deletion in `host/archiver/reclaim`. It needs the types. */
import { createRequire } from 'node:module';
import { join } from 'node:path';
import t from 'tap';
import { ESLint } from 'eslint';
import type TypeScript from 'typescript';
import { repoDir } from '../lib/shared.js';

/** An import would scan the whole compiler for its exports, which triples the time to load it. */
const ts = createRequire(import.meta.url)('typescript') as typeof TypeScript;

const RULE = 'scoutfs/destruction';
/** The modules that declare the types in `CODE`. Loading the whole project takes half a minute. */
const DECLARATIONS = ['pool/target_pool', 'targets/target', 'volume/volume']
  .map((name) => join(repoDir, 'host/archiver', `${name}.ts`));

const CODE = `import { deleteObject } from '../store/objects.js';
import type { PooledTarget } from '../pool/target_pool.js';
import type { BatchCalls, Inode } from '../volume/volume.js';
export async function f(file: Inode | null, batch: BatchCalls, target: PooledTarget) {
  await file?.release(0, 4096, 1n);
  await batch.release([{ ino: 1n, dataVersion: 1n }]);
  await target.io.delete('key');
  await deleteObject(target, 'key');
  new Map().delete('key');
}
`;

/** A program in which the file has `CODE` as its text. */
function programWith(filePath: string): TypeScript.Program {
  const options = {
    noResolve: true, strict: true, types: [], lib: ['lib.es2015.d.ts'],
    module: ts.ModuleKind.NodeNext,
  };
  const host = ts.createCompilerHost(options);
  host.readFile = (path) => (path === filePath ? CODE : ts.sys.readFile(path));
  return ts.createProgram([filePath, ...DECLARATIONS], options, host);
}

async function linesHit(path: string): Promise<number[]> {
  const filePath = join(repoDir, path);
  const parserOptions = { projectService: false, programs: [programWith(filePath)] };
  const eslint = new ESLint({
    cwd: repoDir,
    overrideConfig: { languageOptions: { parserOptions } },
    ruleFilter: ({ ruleId }) => ruleId === RULE,
  });

  const results = await eslint.lintText(CODE, { filePath });
  return results.flatMap((r) => r.messages).map((m) => m.line);
}

t.strictSame(await linesHit('host/archiver/keeper/heal.ts'), [1, 5, 6, 7]);
t.strictSame(await linesHit('host/archiver/reclaim/sweep.ts'), []);
