/**
 * The compiled core, from the package's build directory.
 */
import { readFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import type * as Loader from '@assemblyscript/loader';
import { packageUrl } from './paths.js';

let bytes: Uint8Array | null = null;

/** The bytes of core.wasm, read once per process. @throws ENOENT when it was not built */
export function coreModuleBytes(): Uint8Array {
  bytes ??= readFileSync(packageUrl('build/core.wasm'));
  return bytes;
}

let compiled: WebAssembly.Module | null = null;

/** core.wasm compiled once per thread: instances share its code. @throws ENOENT, as above */
function coreModule(): WebAssembly.Module {
  compiled ??= new WebAssembly.Module(coreModuleBytes());
  return compiled;
}

let loader: typeof Loader | null = null;

/** A new instance's exports. The loader is not bundled, so commands without a core skip it. */
export function instantiateCore(imports: Loader.Imports): unknown {
  loader ??= createRequire(import.meta.url)('@assemblyscript/loader') as typeof Loader;
  return loader.instantiateSync(coreModule(), imports).exports;
}
