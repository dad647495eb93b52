/**
 * Reads a policy file for `init` and `policy`, and prepares its directory targets.
 */
import * as fs from 'node:fs';
import { dirname } from 'node:path';
import type { MountedVolume } from '../../archiver/mounted_volume.js';
import type { Policy, TargetSpec } from '../../archiver/policy.js';
import { POLICY_BYTES_MAX } from '../../archiver/policy_parser.js';
import type { PolicyFile } from '../../archiver/setup.js';
import { readPolicy } from '../../archiver/setup.js';
import { readSmallFile } from '../../env/archive_io.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { strerrorNr } from '../../observe/strerror.js';
import { printable } from '../progress.js';

/** `-` is standard input. @throws with line and column */
export function readPolicyFile(path: string): PolicyFile {
  let bytes: Buffer;
  try {
    bytes = readSmallFile(path === '-' ? '/dev/stdin' : path, POLICY_BYTES_MAX);
  } catch (e) {
    const { errno } = asScoutfsError(e);
    throw errnoError(errno, `cannot read the policy '${printable(path)}': ${strerrorNr(errno)}`);
  }
  return readPolicy(bytes, printable(path));
}

/** @throws when a directory target is inside the volume, or two of them are the same directory */
export function checkFolders(policy: Policy, volume: MountedVolume): void {
  const seen = new Map<string, string>();
  for (const spec of policy.targets) {
    if (spec.kind !== 'folder') continue;
    const stat = (path: string): fs.BigIntStats | undefined =>
      (fs.existsSync(path) ? fs.statSync(path, { bigint: true }) : undefined);
    const found = stat(spec.folder);
    if ((found ?? stat(dirname(spec.folder)))?.dev === volume.root.dev) {
      throw errnoError('EINVAL', `target ${spec.name}: ${printable(spec.folder)} is inside the `
        + 'volume that it should protect: choose a directory on other storage');
    }
    if (found === undefined) continue;
    const same = seen.get(`${found.dev}:${found.ino}`);
    if (same !== undefined) {
      throw errnoError('EINVAL', `targets ${same} and ${spec.name} are the same directory: give `
        + 'each its own');
    }
    seen.set(`${found.dev}:${found.ino}`, spec.name);
  }
}

/** Creates the directories of new targets. A missing parent is more likely a typo or unmounted. */
export function createFolders(specs: readonly TargetSpec[]): void {
  for (const spec of specs) {
    if (spec.kind !== 'folder' || fs.existsSync(spec.folder)) continue;
    try {
      fs.mkdirSync(spec.folder, 0o700);
    } catch (e) {
      const { errno } = asScoutfsError(e);
      throw errnoError(errno, `target ${spec.name}: cannot create ${printable(spec.folder)}: `
        + `${strerrorNr(errno)}; create it, or mount its storage`);
    }
  }
}
