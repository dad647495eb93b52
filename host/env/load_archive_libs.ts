/**
 * Loads archive_libs.ts on first use. The bundler does not follow this `require`, so the packages
 * stay out of the programs that start often (scripts/bundle.js).
 */
import { createRequire } from 'node:module';
import type * as Libs from './archive_libs.js';

let loaded: typeof Libs | undefined;

export function archiveLibs(): typeof Libs {
  return loaded ??= createRequire(import.meta.url)('./archive_libs.js') as typeof Libs;
}
