/**
 * Makes the program of a rig start as fast as `scoutfs-tape`, for tests that run it many times.
 */
import * as fs from 'node:fs';
import { dirname, join, relative } from 'node:path';
import { fileURLToPath } from 'node:url';
import { MARKER_KEY } from '../../../host/archiver/targets/marker.js';
import { repoDir } from '../../lib/shared.js';
import type { TapeRig } from './rig.js';

const LIB_DIR = 'dist/program/lib';

interface Precompiler {
  precompile: (entries: string[], outdir: string, external: string[]) => Promise<{ files: Map<string, Buffer> }>;
}

export async function bundleProgram({ program }: TapeRig): Promise<void> {
  const main = fileURLToPath(new URL('fake_main.js', import.meta.url));
  // The program finds package.json by the layout of the package.
  const root = dirname(program);
  const dir = join(root, LIB_DIR);
  fs.mkdirSync(dir, { recursive: true });

  const { precompile } = await import(join(repoDir, 'scripts/precompile.js')) as Precompiler;
  const { files } = await precompile([relative('.', main)], dir, ['koffi']);
  for (const [path, bytes] of files) fs.writeFileSync(path.replace(/\.js$/, '.mjs'), bytes);
  for (const path of ['package.json', 'node_modules', `${LIB_DIR}/archive_libs.js`]) {
    fs.symlinkSync(join(repoDir, path), join(root, path));
  }
  fs.writeFileSync(program, fs.readFileSync(program, 'utf8').replace(main, join(dir, 'fake_main.mjs')));
}

/** Most starts of the program read the marker. The shell answers them until the index is deleted. */
export async function cacheMarker(rig: TapeRig): Promise<void> {
  const path = join(rig.indexDir, '.marker');
  fs.writeFileSync(path, (await rig.run(['get', MARKER_KEY])).stdout);
  fs.writeFileSync(rig.program, fs.readFileSync(rig.program, 'utf8')
    .replace('\n', `\n[ "$*" = 'get ${MARKER_KEY}' ] && [ -f '${path}' ] && exec cat '${path}'\n`));
}
