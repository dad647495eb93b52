/**
 * Makes the program of a rig start as fast as `scoutfs-tape`, for tests that run it many times.
 */
import * as fs from 'node:fs';
import { dirname, join, relative } from 'node:path';
import { fileURLToPath } from 'node:url';
import { MARKER_KEY } from '../../../host/archiver/targets/marker.js';
import { repoDir } from '../../lib/shared.js';
import type { TapeRig } from './rig.js';

interface Precompiler {
  precompile: (entries: string[], outdir: string, external: string[]) => Promise<{ files: Map<string, Buffer> }>;
}

export async function bundleProgram({ program }: TapeRig): Promise<void> {
  const [main, dir] = [fileURLToPath(new URL('fake_main.js', import.meta.url)), dirname(program)];
  const { precompile } = await import(join(repoDir, 'scripts/precompile.js')) as Precompiler;
  const { files } = await precompile([relative('.', main)], dir, ['koffi']);
  for (const [path, bytes] of files) fs.writeFileSync(path.replace(/\.js$/, '.mjs'), bytes);
  fs.symlinkSync(join(repoDir, 'node_modules'), join(dir, 'node_modules'));
  fs.symlinkSync(join(repoDir, 'dist/program/lib/archive_libs.js'), join(dir, 'archive_libs.js'));
  fs.writeFileSync(program, fs.readFileSync(program, 'utf8').replace(main, join(dir, 'fake_main.mjs')));
}

/** Most starts of the program read the marker. The shell answers them until the index is deleted. */
export async function cacheMarker(rig: TapeRig): Promise<void> {
  const path = join(rig.indexDir, '.marker');
  fs.writeFileSync(path, (await rig.run(['get', MARKER_KEY])).stdout);
  fs.writeFileSync(rig.program, fs.readFileSync(rig.program, 'utf8')
    .replace('\n', `\n[ "$*" = 'get ${MARKER_KEY}' ] && [ -f '${path}' ] && exec cat '${path}'\n`));
}
