/**
 * Finds the local files that the targets of a policy need, and that lie on the volume itself.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import type { MountedVolume, Policy, TargetFile, TargetSpec } from '../../archiver.js';
import { credentialProgram } from '../../archiver.js';
import { realTargetIo } from '../../env/archive_io.js';
import { CONFIG_DIR, configPath } from '../../tape/config.js';
import { printable } from '../../util/text.js';
import { fsidAt } from './volume_mounts.js';

interface TargetPath {
  path: string;
  /** The message if it is on the volume. */
  problem: string;
}

function statOrNull(path: string): Promise<fs.BigIntStats | null> {
  return fs.promises.stat(path, { bigint: true }).catch(() => null);
}

function tapeConfigPlace(): string {
  const { SCOUTFS_TAPE_CONFIG: given = '' } = process.env;
  return given === '' ? CONFIG_DIR : given;
}

/** Where scoutfs-tape looks for the configuration of a target. */
export function tapeConfigPath(target: string): string {
  return configPath(tapeConfigPlace(), target);
}

/** Any program can be a wrapper of scoutfs-tape, so a configuration counts if it exists. */
async function tapeConfigOf({ name }: TargetSpec): Promise<string | undefined> {
  const place = tapeConfigPlace();
  for (const path of [place, join(place, `${name}.yaml`)]) {
    if ((await statOrNull(path))?.isFile() === true) return path;
  }
  return undefined;
}

/** A keys file on a scoutfs volume is not read, because it could be offline. */
async function keysProgramOf(spec: TargetSpec): Promise<string | undefined> {
  if (spec.kind !== 's3' || await statOrNull(spec.keys) === null) return undefined;
  return await fsidAt(spec.keys) === null ? credentialProgram(spec, realTargetIo) : undefined;
}

export async function targetPaths({ targets }: Policy): Promise<TargetPath[]> {
  const paths: TargetPath[] = [];
  for (const spec of targets) {
    const files = {
      identity: spec.encrypt?.identity,
      ...spec.kind === 's3' && { 'keys file': spec.keys, 'ca file': spec.ca },
      credential_process: await keysProgramOf(spec),
      ...spec.kind === 'command' &&
        { program: spec.command, 'tape configuration': await tapeConfigOf(spec) },
    };
    for (const [what, path] of Object.entries(files)) {
      if (path === undefined) continue;
      paths.push({ path, problem: `target ${spec.name}: the ${what} ${printable(path)} would be `
        + 'lost with the volume, and staging needs it: move it to other storage' });
    }
  }
  return paths;
}

/** See `Effects.targetFiles`. */
export async function targetFilesOn(volume: MountedVolume, policy: Policy): Promise<TargetFile[]> {
  const files: TargetFile[] = [];
  for (const { path, problem } of await targetPaths(policy)) {
    // First, because `fsidAt` would block the event loop on hung storage.
    const stats = await statOrNull(path);
    if (stats === null) continue;
    if (stats.dev === volume.root.dev || await fsidAt(path) === (await volume.stat()).fsid) {
      files.push({ ino: stats.ino, problem });
    }
  }
  return files;
}
