/**
 * A file with one number that survives a power loss.
 *
 * Invariant: its length is constant, so one atomic write replaces it.
 */
import { constants } from 'node:fs';
import * as fs from 'node:fs/promises';
import { dirname } from 'node:path';
import { asScoutfsError } from '../../observe/errors.js';

const DIGITS = 16;

function parse(text: string, max: number): number {
  const value = Number(text);
  return Number.isInteger(value) && value <= max ? value : 0;
}

async function syncDirectory(path: string): Promise<void> {
  await using dir = await fs.open(path, 'r');
  await dir.sync();
}

/** @returns 0 if the file is missing, or has no number up to `max` */
export async function readCounter(path: string, max: number): Promise<number> {
  try {
    return parse(await fs.readFile(path, 'latin1'), max);
  } catch (e) {
    if (asScoutfsError(e).errno !== 'ENOENT') throw e;
    return 0;
  }
}

/** Stores `value` durably, unless the file has a higher number up to `max`. */
export async function raiseCounter(path: string, value: number, max: number): Promise<void> {
  const dir = dirname(path);
  const created = await fs.mkdir(dir, { recursive: true });
  // The daemon's umask must not hide the health records beside it.
  if (created !== undefined) await fs.chmod(created, 0o755);

  await using file = await fs.open(path, constants.O_RDWR | constants.O_CREAT, 0o600);
  const stored = parse(await file.readFile('latin1'), max);
  if (stored >= value) return;

  await file.write(`${String(value).padStart(DIGITS, '0')}\n`, 0);
  await file.datasync();
  if (stored === 0) await syncDirectory(dir);
}
