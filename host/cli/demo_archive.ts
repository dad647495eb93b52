/**
 * The demo's archive: a directory target beside the images, and one agent per mount.
 *
 * Agents run in their own sessions, like the daemons, and exit when their mount is unmounted.
 */
import { execFile, spawn } from 'node:child_process';
import * as fs from 'node:fs';
import { basename, dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';
import { STATE_DIR, readPolicy } from '../archiver.js';
import { REPORT_FILE, reportIn } from '../observe/archive/agent_report.js';
import { WARNING } from '../disk/advice.js';
import { isAgent } from '../env/os/archive_agents.js';
import { readControl } from '../env/os/control_access.js';
import { usersOf } from '../env/os/mount_users.js';
import { runCommand } from '../env/os/run_command.js';
import type { MountInfo } from '../env/os/rundir.js';
import { controlDirOf } from '../env/os/rundir.js';
import { programUrl } from '../env/paths.js';
import { bytesText, hex16, shellWord } from '../util/text.js';
import { messageOf } from './archive/session.js';
import type { CommandIo } from './command.js';
import { programCommand } from './demo_command.js';

const SCOUTFS = fileURLToPath(programUrl('cli/scoutfs.js'));
const TARGET_NAME = 'demo';
const OVERFLOW_FILE_BYTES = 16 << 20;
const POLL_MS = 100;
const START_LIMIT_MS = 30_000;

export function agentsOf({ connection }: MountInfo): number[] {
  return connection === null ? [] : usersOf(connection).map((u) => u.pid).filter(isAgent);
}

async function startAgent(io: CommandIo, mount: MountInfo, logPath: string): Promise<void> {
  if (agentsOf(mount).length > 0) return;
  const log = fs.openSync(logPath, 'a', 0o600);
  const child = spawn(process.execPath, [SCOUTFS, 'archive', 'run', '-p', mount.mountPoint], {
    detached: true, cwd: '/', stdio: ['ignore', log, log],
    env: { ...process.env, UV_THREADPOOL_SIZE: '16' },
  });
  fs.closeSync(log);
  child.unref();
  const { clock } = io.env;
  for (const endMs = clock.monotonicMs() + START_LIMIT_MS; clock.monotonicMs() < endMs;) {
    const report = reportIn(await readControl(controlDirOf(mount.ident), [REPORT_FILE]));
    if (report?.running === true) return;
    if (child.exitCode !== null) break;
    await clock.sleep(POLL_MS);
  }
  io.err(`${WARNING}the archive agent of ${mount.mountPoint} has not started: see ${logPath}`);
}

/** Identifies the demo whose directory contains the target; null if there is none. */
function demoAround(target: string): string | null {
  const image = fs.statSync(join(dirname(target), 'meta.img'), { throwIfNoEntry: false });
  return image === undefined ? null : `${image.dev}:${image.ino}`;
}

/**
 * Corrects the path of the target in the stored policy. Otherwise a moved demo could not read its
 * released files.
 * @returns where new files go; the user may have moved or replaced the target
 * @throws for a copy of a demo, because the change would retire the target of its original
 */
async function followMove(mountPoint: string, target: string): Promise<string> {
  const command = [SCOUTFS, 'archive', 'policy', '-p', mountPoint];
  const { stdout: text } = await promisify(execFile)(process.execPath, command);
  const { targets } = readPolicy(Buffer.from(text), 'the stored policy').policy;
  const folders = targets.flatMap((spec) => (spec.kind === 'folder' ? spec.folder : []));
  const missing = folders.filter((folder) => !fs.existsSync(folder));

  const foreign = folders.find((folder) =>
    !missing.includes(folder) && ![null, demoAround(target)].includes(demoAround(folder)));
  if (foreign !== undefined) {
    throw new Error(`this demo is a copy that still uses ${foreign}; before any archive command, `
      + `rename ${dirname(foreign)} and start this demo again`);
  }

  const own = targets.find(({ name }) => name === TARGET_NAME);
  const stored = own?.kind === 'folder' ? own.folder : null;
  if (stored !== null && !missing.includes(stored)) return stored;

  const hasMoved =
    stored !== null && basename(stored) === basename(target) && fs.existsSync(target);
  if (!hasMoved) {
    if (missing.length === 0 || missing.length < targets.length) {
      return 'the targets of the stored policy';
    }
    throw new Error(`no target exists at ${missing.join(' or ')}; put it back, or store its new `
      + "path with 'scoutfs archive policy FILE', and start this demo again");
  }

  const corrected = text.replace(JSON.stringify(stored), () => JSON.stringify(target));
  if (corrected === text) {
    throw new Error(
      `change the target from ${stored} to ${target} with 'scoutfs archive policy FILE'`);
  }

  // policy.yaml may have edits that were never stored.
  const policy = `${target}.yaml`;
  fs.writeFileSync(policy, corrected);
  const { status, stderr } = await runCommand([process.execPath, ...command, policy]);
  fs.rmSync(policy);
  if (status !== 0) throw new Error(stderr.trim());
  return target;
}

/**
 * Starts the agents if the volume has an archive, and creates one first if `create` is set.
 * A failure is a warning: the volume is usable without an archive.
 * @returns the text that introduces the archive; '' if there is none
 */
export async function startDemoArchive(io: CommandIo, baseDir: string, mounts: readonly MountInfo[],
  create: boolean): Promise<string> {
  const [first, last] = [mounts[0], mounts.at(-1)];
  if (first === undefined || last === undefined) return '';
  // A target belongs to one volume, and the images can be deleted and created again.
  const target = join(baseDir, `archive-${hex16(first.fsid).slice(0, 6)}`);
  const logPath = join(baseDir, 'archive.log');
  // The agents' log remains when the user moves the target away.
  const isDemoArchive = fs.existsSync(target) || fs.existsSync(logPath);
  let destination = target;
  if (!fs.existsSync(join(first.mountPoint, STATE_DIR)) || !isDemoArchive) {
    if (!create) return '';
    const policy = join(baseDir, 'policy.yaml');
    // With a shorter delay, the agent can get ahead of the example's `archive copy`.
    fs.writeFileSync(policy,
      `targets:\n  ${TARGET_NAME}: {folder: ${JSON.stringify(target)}}\nafter: 1m\n`);
    const { status, stderr } = await runCommand(
      [process.execPath, SCOUTFS, 'archive', 'init', '-p', first.mountPoint, policy]);
    if (status !== 0) {
      io.err(`${WARNING}the demo runs without an archive: ${stderr.trim()}`);
      return '';
    }
  } else {
    try {
      destination = await followMove(first.mountPoint, target);
    } catch (e) {
      io.err(`${WARNING}the demo starts no agent, so reads of released files block: ${
        messageOf(e)}`);
      return '';
    }
  }

  await Promise.all(mounts.map((m) => startAgent(io, m, logPath)));
  const deviceBytes = fs.statSync(join(baseDir, 'data.img')).size;
  const overflowFiles = Math.ceil(1.25 * deviceBytes / OVERFLOW_FILE_BYTES);
  const [file, same] = [first, last].map((m) => shellWord(join(m.mountPoint, 'numbers')));
  const scoutfs = programCommand();
  return `An archive agent copies new files to ${destination}.
Watch a file leave the volume and come back when it is read:

    seq 1000000 > ${file ?? ''} && ${scoutfs} archive copy ${file ?? ''}
    ${scoutfs} archive release ${file ?? ''} && ${scoutfs} archive ls ${file ?? ''}
    tail -n 1 ${same ?? ''} && ${scoutfs} archive ls ${same ?? ''}

Write ${bytesText(overflowFiles * OVERFLOW_FILE_BYTES)} to a data device of ${
  bytesText(deviceBytes)}. The writer waits while the agent
frees space; only a file that is still being written has to fit:

    for i in $(seq ${overflowFiles}); do dd if=/dev/zero bs=1M count=${
  OVERFLOW_FILE_BYTES >> 20} status=none > ${file ?? ''}.$i; done
    ${scoutfs} archive du ${shellWord(first.mountPoint)}

`;
}
