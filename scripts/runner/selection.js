/**
 * Records the result of each file with a key, and selects the files for `--resume` and `--changed`.
 *
 * The key is a hash of the file's inputs, Node's version, the user and the test variables. A file
 * is left out only if it has passed with its present key or, with `--changed`, if none of its
 * inputs differs from a commit that CI has tested. Without git all files run.
 */
import { createHash } from 'node:crypto';
import { readIfExists, readState, sourcePaths, updateState } from './checkout.js';
import { inputsOf } from './inputs.js';

const TEST_VARIABLE = /^(SCOUTFS_|TAP_|TAPE_|UML$|NODE_OPTIONS$)/;

const digests = new Map();

/** It covers the compiled module, so that a pass on an outdated build proves nothing later. */
function digestOf(path) {
  if (!digests.has(path)) {
    const hash = createHash('sha256').update(readIfExists(path, null) ?? 'missing');
    if (path.endsWith('.ts')) hash.update(readIfExists(`dist/${path.slice(0, -3)}.js`, null) ?? '');
    digests.set(path, `${path} ${hash.digest('hex')}`);
  }
  return digests.get(path);
}

/** The files, each with its `key`. */
export function withKeys(files) {
  const paths = sourcePaths();
  if (paths === null) return files;

  const variables = Object.entries(process.env).filter(([name]) => TEST_VARIABLE.test(name)).sort();
  const common = [process.version, process.getuid(), variables, digestOf('build/core.wasm')];
  return files.map((file) => {
    const inputs = paths.filter(inputsOf(file)).map(digestOf);
    const key = createHash('sha256').update(JSON.stringify([common, inputs])).digest('hex');
    return { ...file, key };
  });
}

export function recordName(file) {
  return file.variant === undefined ? file.name : `${file.variant}:${file.name}`;
}

export function recordResult(file, status, { wallS, cpuS }) {
  const fields = { status, key: file.key, wallS, cpuS };
  // An incomplete run may have left out the case that failed.
  if (status !== 'incomplete') fields.hasFailed = status === 'failed';
  updateState('results', recordName(file), fields);
}

/**
 * The files that must run.
 * @param changes from `changesSince`, or null to rely on the recorded results alone
 */
export function outdatedFiles(files, changes) {
  const records = readState('results');
  return files.filter((file) => {
    const record = records[recordName(file)];
    if (file.key === undefined || record?.hasFailed) return true;
    if (record?.status === 'passed' && record.key === file.key) return false;
    // CI runs no variant.
    if (changes === null || file.variant !== undefined) return true;
    return changes.paths.some(inputsOf(file));
  });
}
