/**
 * Prints the arguments with which ESLint omits some tests and benchmarks in a whole `.ci/run`.
 *
 * Everything else is always linted, and so is a test that has changed recently. An older test can
 * only be affected by a changed type or rule. It is linted when the commit selects its shard.
 * Without enough history, nothing is omitted.
 */
import { pathsChangedIn, sourcePaths } from './runner/checkout.js';
import { shardIndexOfCommit } from './runner/rotation.js';

const DIRECTORIES = ['test', 'bench'];
/** Several times as many as one submission has. Only first parents count. */
const RECENT_COMMITS = 100;
const SHARDS = 8;

const recent = pathsChangedIn(RECENT_COMMITS);
if (recent !== null) {
  const index = shardIndexOfCommit(SHARDS);
  const linted = sourcePaths()
    .filter((path) => path.endsWith('.ts') && DIRECTORIES.includes(path.split('/')[0]))
    .filter((path, i) => i % SHARDS === index || recent.includes(path));

  for (const dir of DIRECTORIES) console.log(`--ignore-pattern=${dir}/**/*.ts`);
  for (const path of linted) console.log(`--ignore-pattern=!${path}`);
}
