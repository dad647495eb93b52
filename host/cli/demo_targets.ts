/**
 * Finds the directory targets of an existing demo, which the user may have moved or copied.
 *
 * Invariants
 *   - only the path of the demo's own target is changed, and only through `archive policy`, which
 *     refuses a change that would lose an object
 *   - each directory target that is absent gets a warning
 */
import { execFile } from 'node:child_process';
import * as fs from 'node:fs';
import { basename, dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';
import { checkFoldersRespond } from '../admin/archive/hung_folders.js';
import type { Policy } from '../archiver.js';
import { MARKER_KEY, readPolicy } from '../archiver.js';
import { WARNING } from '../disk/advice.js';
import { runCommand } from '../env/os/run_command.js';
import { programUrl } from '../env/paths.js';
import { removeFile } from '../env/os/whole_file.js';
import type { CommandIo } from './command.js';

export const SCOUTFS = fileURLToPath(programUrl('cli/scoutfs.js'));
export const TARGET_NAME = 'demo';

function policyCommand(mountPoint: string): string[] {
  return [SCOUTFS, 'archive', 'policy', '-p', mountPoint];
}

function policyIn(text: string): Policy {
  return readPolicy(Buffer.from(text), 'the stored policy').policy;
}

/** The number of all targets, and the paths of the directory targets by name. */
function targetsIn(text: string): { count: number; folders: Map<string, string> } {
  const { targets } = policyIn(text);
  const folders = new Map(targets.flatMap((spec) =>
    (spec.kind === 'folder' ? [[spec.name, spec.folder] as const] : [])));
  return { count: targets.length, folders };
}

/** A replacement of text can hit a comment, or break the syntax. */
function hasOwnTargetAt(text: string, folder: string): boolean {
  try {
    return targetsIn(text).folders.get(TARGET_NAME) === folder;
  } catch {
    return false;
  }
}

/** An empty mount point is no target. */
function isPresent(folder: string): boolean {
  return fs.existsSync(join(folder, MARKER_KEY));
}

/** Identifies the demo whose directory contains the target; null if there is none. */
function demoAround(target: string): string | null {
  const image = fs.statSync(join(dirname(target), 'meta.img'), { throwIfNoEntry: false });
  return image === undefined ? null : `${image.dev}:${image.ino}`;
}

/** Replaces a path in the stored policy `text`. @throws if that is ambiguous or refused */
async function storePath(mountPoint: string, text: string, from: string, to: string):
Promise<void> {
  const quoted = [JSON.stringify(from), `'${from}'`].find((each) => text.includes(each));
  const pieces = text.split(quoted ?? from);
  const corrected = pieces.join(JSON.stringify(to));
  if (pieces.length !== 2 || !hasOwnTargetAt(corrected, to)) {
    throw new Error(`change the target from ${from} to ${to} with 'scoutfs archive policy FILE', `
      + 'and start this demo again');
  }

  // policy.yaml may have edits that were never stored.
  const policy = `${to}.yaml`;
  fs.writeFileSync(policy, corrected);
  const { status, stderr } =
    await runCommand([process.execPath, ...policyCommand(mountPoint), '--same-disk', policy]);
  removeFile(policy);
  if (status !== 0) {
    throw new Error(`${to} cannot replace the absent ${from} (${stderr.trim()}); copy the `
      + 'missing objects or mount the absent targets, and start this demo again');
  }
}

/**
 * Corrects the path of a moved demo's target, so that its released files stay readable.
 * @param target the default location of the target, inside the demo's directory
 * @returns where new files go
 * @throws for a copy of a demo, whose agent would write to the target of its original; and if the
 *   correction fails or no target is present, because an original could return to the old path
 */
export async function locateTargets(io: CommandIo, mountPoint: string, target: string):
Promise<string> {
  const { stdout: text } = await promisify(execFile)(process.execPath, policyCommand(mountPoint));
  await checkFoldersRespond(policyIn(text));
  const { count, folders } = targetsIn(text);

  const foreign = [...folders.values()].find((folder) =>
    fs.existsSync(folder) && ![null, demoAround(target)].includes(demoAround(folder)));
  if (foreign !== undefined) {
    throw new Error(`this demo is a copy that still uses ${foreign}; before any archive command, `
      + `rename ${dirname(foreign)} and start this demo again`);
  }

  const stored = folders.get(TARGET_NAME);
  const hasMoved = stored !== undefined && !fs.existsSync(stored) &&
    basename(stored) === basename(target) && stored !== target;
  if (hasMoved) {
    if (!fs.existsSync(target)) {
      throw new Error(`${stored} is absent: mount it, or copy the target to ${target}, and start `
        + 'this demo again');
    }

    await storePath(mountPoint, text, stored, target);
    folders.set(TARGET_NAME, target);
  }

  const absent = [...folders].filter(([, folder]) => !isPresent(folder));
  for (const [name, folder] of absent) {
    io.err(`${WARNING}target ${name} is not at ${folder}, so reads of files that only it has `
      + "block; put it back, or store its new path with 'scoutfs archive policy FILE'");
  }
  if (count > 0 && absent.length === count) {
    throw new Error('no target is available; start this demo again when one is');
  }

  const own = folders.get(TARGET_NAME);
  return own !== undefined && isPresent(own) ? own : 'the targets of the stored policy';
}
