/** The V8 code cache of a precompiled program (precompile.js). It fits one Node version only. */
import { setFlagsFromString } from 'node:v8';
import { Script } from 'node:vm';

/** Node's CommonJS wrapper, in strict mode as ES modules are. */
export const HEAD = "(function (exports, require, module, __filename, __dirname) { 'use strict'; ";
export const TAIL = '\n})';
/** Replaces the program's `.cjs`. */
export const CACHE_SUFFIX = `.${process.version}-${process.arch}.code`;

/** V8's compiled code of all functions, not only of those that are called at the start. */
export function compile(source, filename) {
  setFlagsFromString('--no-lazy');
  const script = new Script(HEAD + source + TAIL, { filename });
  setFlagsFromString('--lazy');
  return script.createCachedData();
}
