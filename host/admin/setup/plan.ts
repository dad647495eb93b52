/**
 * What the parts of `scoutfs setup` share: the request, the steps, and the means to carry them out.
 *
 * Invariant: planning changes nothing, and derives the steps from the host's present state.
 */
import { hash } from 'node:crypto';
import * as fs from 'node:fs';
import { basename, dirname, join, resolve } from 'node:path';
import type { MountedVolume, Recovery, RecoveryEffects, RecoveryOptions } from '../../archiver.js';
import { openMountedVolume } from '../../archiver.js';
import { keepingAlive } from '../../env/keep_alive.js';
import { realPath } from '../../env/os/path_bytes.js';
import { readSecretFile } from '../../env/os/secret_file.js';
import { ScoutfsError, asScoutfsError, errnoError } from '../../observe/errors.js';
import { printable } from '../../util/text.js';
import type { Args } from '../args.js';
import type { OutputIo, ToolIo } from '../io.js';
import type { Kit } from '../kit/kit_format.js';
import type { ArchiveHost } from '../operations/host.js';
import { openKitTargets } from '../operations/host.js';
import type { LossReport } from '../operations/loss_report.js';
import type { Site } from '../operations/site.js';

const POLL_MS = 500;

/** The operations that the command line provides. They print only warnings. */
export interface HostOperations {
  archiveHost(volume: MountedVolume, io: ToolIo): ArchiveHost;
  /** Uses the kit's keys in memory. */
  recoveryEffects(io: ToolIo, kit: Kit): RecoveryEffects;
  mount(dataDevice: string, dir: string, options: readonly string[],
    how?: { isUnrestricted: boolean }): Promise<unknown>;
  unmount(dir: string, options?: { force: boolean }): Promise<unknown>;
  installHelpers(): unknown;
  /** Does nothing unless systemd supervises the mount. */
  startAgent(ident: string): Promise<unknown>;
  /** Adds a dump to the directory, and uploads it. @returns the status of `dump-metadata` */
  dumpOnline(metaDevice: string, dir: string, keep: number): Promise<number>;
}

export interface Setup {
  args: Args;
  io: OutputIo;
  host: HostOperations;
  parseSize(text: string): number;
  /** The real path of the mount point. */
  dir: string;
  /** Has this volume's policy and keys. */
  configDir: string;
  hasSystemd: boolean;
  warn(text: string): void;
  /** What the administrator should know or do afterwards. */
  notes: string[];
}

export interface Devices {
  meta: string;
  data: string;
}

export interface Step {
  /** For `--json`. */
  name: string;
  text: string;
  isDone: boolean;
  /** Whether the step is left to a later run. It is asked when the earlier steps have run. */
  isDeferred?: () => boolean;
  run(): unknown;
}

/** A hash keeps /mnt/a-b and /mnt/a/b apart. */
export function configDirOf(dir: string): string {
  const suffix = /[^\w./]/.test(dir) ? `-${hash('sha256', dir).slice(0, 6)}` : '';
  return join('/etc/scoutfs', dir.slice(1).replace(/[^\w.]/g, '-') + suffix);
}

export const policyPathOf = (s: Pick<Setup, 'configDir'>): string =>
  join(s.configDir, 'policy.yaml');

export const defaultKitPathOf = ({ configDir }: Setup): string =>
  `/root/scoutfs-${basename(configDir)}.kit`;

/** The problems of a volume's rebuild. Every run reports them while this file exists. */
export const rebuildLogOf = ({ configDir }: Setup, fsid: bigint): string =>
  join(configDir, `rebuild-${fsid.toString(16)}.log`);

export function refuse(message: string): never {
  throw errnoError('EINVAL', printable(message));
}

/** The error code of a refusal that the same command would get again, whatever is repaired. */
export const CONFLICT = 'SETUP_CONFLICT';

export function conflict(message: string): never {
  throw new ScoutfsError(CONFLICT, 'EINVAL', { message: printable(message) });
}

/** The real path of a file that may not exist yet. It does not access a mount on that path. */
export function futurePath(path: string): string {
  try {
    return realPath(path);
  } catch (e) {
    if (asScoutfsError(e).errno !== 'ENOENT') throw e;
    return join(futurePath(dirname(resolve(path))), basename(resolve(path)));
  }
}

export function isInside(path: string, dir: string): boolean {
  return `${futurePath(path)}/`.startsWith(`${futurePath(dir)}/`);
}

export function checkOutside({ dir }: Setup, what: string, path: string): void {
  if (isInside(path, dir)) refuse(`${what} ${path} is inside ${dir}: choose other storage`);
}

export function nearestExisting(path: string): string {
  return fs.existsSync(path) ? path : nearestExisting(dirname(path));
}

/** For a file that is only copied. The user who has run sudo may own it. */
export function readGivenSecret(path: string): Promise<string> {
  return readSecretFile(path, Number(process.env['SUDO_UID'] ?? 0));
}

/** @returns whether the condition has become true in time */
export async function waitUntil({ io: { env: { clock } } }: Setup, limitMs: number,
  condition: () => boolean | Promise<boolean>): Promise<boolean> {
  const endMs = clock.monotonicMs() + limitMs;
  while (!await condition()) {
    if (clock.monotonicMs() > endMs) return false;
    await clock.sleep(POLL_MS);
  }
  return true;
}

/** Uses the kit's keys in memory, and changes nothing on this host. */
export function openTargets({ host }: Setup, kit: Kit, io: ToolIo, options?: RecoveryOptions):
Promise<Recovery> {
  return openKitTargets(host.recoveryEffects(io, kit), kit, options);
}

/** @param mount where the volume is mounted during its recovery */
export function siteOf(s: Setup, kit: Kit, mount: string, report: LossReport): Site {
  return {
    kit, mount, report, dir: s.dir, notes: s.notes,
    withHost: (output, use) => keepingAlive(async () => {
      await using volume = await openMountedVolume(mount);
      return await use(s.host.archiveHost(volume, { ...s.io, ...output }));
    }),
  };
}
