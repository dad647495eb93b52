/**
 * How the user's shell runs this program, for the commands that the demo prints.
 */
import * as fs from 'node:fs';
import { delimiter, join } from 'node:path';

export function programCommand(): string {
  // npm and npx add directories to PATH that the user's shell lacks.
  const isOnPath = process.env['npm_command'] === undefined &&
    (process.env['PATH'] ?? '').split(delimiter)
      .some((dir) => dir.startsWith('/') && fs.existsSync(join(dir, 'scoutfs')));

  return isOnPath ? 'scoutfs' : 'npx scoutfs';
}
