/**
 * `node --import` this file to run a test against the mutation that SCOUTFS_MUTATION names. It is
 * also the module hook, which Node loads again in a thread of its own.
 */
import { register } from 'node:module';
import type { LoadHook } from 'node:module';
import { isMainThread } from 'node:worker_threads';
import { mutatedFiles } from './manager.js';
import { MUTATIONS } from './mutations.js';

const mutation = MUTATIONS.find(({ name }) => name === process.env['SCOUTFS_MUTATION']);
const files = mutatedFiles(mutation?.edits ?? []);

export const load: LoadHook = (url, context, next) => {
  const source = files.get(url.split('/host/archiver/')[1] ?? '');
  return source === undefined ? next(url, context)
    : { format: 'module', source, shortCircuit: true };
};

if (isMainThread) register(import.meta.url);
