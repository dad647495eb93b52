/**
 * Loads the code under test. A mutation replaces text in a copy of the compiled manager, so the
 * manager needs no test hooks. A pattern that does not occur exactly once is an error.
 */
import * as fs from 'node:fs';
import { dirname, join, relative, resolve } from 'node:path';
import { fileURLToPath, pathToFileURL } from 'node:url';
import type * as Agent from '../../../host/archiver/agent/agent.js';
import type * as Once from '../../../host/archiver/agent/once.js';
import type * as Adopt from '../../../host/archiver/recovery/adopt.js';
import type * as Contexts from '../../../host/archiver/store/context.js';
import type * as Inspect from '../../../host/archiver/store/inspect.js';
import type * as Verify from '../../../host/archiver/store/verify.js';
import type * as Files from '../../../host/archiver/commands/file_commands.js';
import type * as Rebuild from '../../../host/archiver/recovery/rebuild.js';
import type * as Recovery from '../../../host/archiver/restore/recovery.js';
import type * as Setup from '../../../host/archiver/commands/setup.js';
import type * as Stage from '../../../host/archiver/stage/stage.js';
import type * as Status from '../../../host/archiver/commands/status.js';
import type * as Takeover from '../../../host/archiver/recovery/takeover.js';
import type * as Stop from '../../../host/archiver/stop.js';
import { tempDir } from '../../lib/shared.js';

export type Manager = typeof Agent & typeof Contexts & typeof Setup & typeof Stop & typeof Inspect
  & typeof Stage & typeof Status & typeof Verify & typeof Rebuild
  & typeof Recovery & typeof Adopt & typeof Once & typeof Files & typeof Takeover;

export type Edit = readonly [file: string, from: string, to: string];

const ENTRY_POINTS = ['agent/agent.js', 'agent/once.js', 'recovery/adopt.js',
  'commands/file_commands.js', 'commands/setup.js', 'commands/status.js', 'recovery/takeover.js',
  'recovery/rebuild.js', 'restore/recovery.js', 'stage/stage.js', 'stop.js', 'store/context.js',
  'store/inspect.js', 'store/verify.js'];
const ORIGINAL = fileURLToPath(new URL('../../../host/archiver', import.meta.url));

async function importFrom(dir: string): Promise<Manager> {
  const modules = await Promise.all(ENTRY_POINTS.map((file) =>
    import(pathToFileURL(join(dir, file)).href) as Promise<object>));
  return Object.assign({}, ...modules) as Manager;
}

/** The targets are shared with the original, because their error class must be the same. */
function isCopied(path: string): boolean {
  return !/^(\.\.|targets)\//.test(relative(ORIGINAL, path));
}

/** The new text of each edited file. */
export function mutatedFiles(edits: readonly Edit[]): Map<string, string> {
  const texts = new Map<string, string>();
  for (const [file, from, to] of edits) {
    const parts = (texts.get(file) ?? fs.readFileSync(join(ORIGINAL, file), 'utf8')).split(from);
    if (parts.length !== 2) throw new Error(`${file} has ${parts.length - 1} times: ${from}`);
    texts.set(file, parts.join(to));
  }
  return texts;
}

export async function loadManager(edits: readonly Edit[] = []): Promise<Manager> {
  if (edits.length === 0) return importFrom(ORIGINAL);
  const mutated = mutatedFiles(edits);
  const { dir, remove } = tempDir('archiver-mutation');
  try {
    fs.writeFileSync(join(dir, 'package.json'), '{"type":"module"}');
    for (const file of fs.readdirSync(ORIGINAL, { recursive: true, encoding: 'utf8' })) {
      const source = join(ORIGINAL, file);
      if (!file.endsWith('.js') || !isCopied(source)) continue;
      const code = mutated.get(file) ?? fs.readFileSync(source, 'utf8');
      const text = code.replace(/from '(\.[^']+)'/g, (all, to: string) => {
        const path = resolve(dirname(source), to);
        return isCopied(path) ? all : `from '${pathToFileURL(path).href}'`;
      });
      fs.mkdirSync(dirname(join(dir, file)), { recursive: true });
      fs.writeFileSync(join(dir, file), text.replace(/^\/\/# sourceMappingURL.*/m, ''));
    }
    return await importFrom(dir);
  } finally {
    remove();
  }
}
