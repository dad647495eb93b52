/**
 * The demo's archive: a directory target beside the images, and one agent per mount.
 *
 * Agents run in their own sessions, like the daemons, and exit when their mount is unmounted.
 */
import { spawn } from 'node:child_process';
import * as fs from 'node:fs';
import { basename, dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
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
import { errnoError } from '../observe/errors.js';
import { bytesText, hex16, shellWord } from '../util/text.js';
import type { CommandIo } from './command.js';
import { programCommand } from './demo_command.js';

const SCOUTFS = fileURLToPath(programUrl('cli/scoutfs.js'));
const OVERFLOW_FILE_BYTES = 16 << 20;
const POLL_MS = 100;
const START_LIMIT_MS = 30_000;

const policyPathIn = (baseDir: string): string => join(baseDir, 'policy.yaml');

/** A target belongs to one volume, and the images can be deleted and created again. */
const targetNameOf = (fsid: bigint): string => `archive-${hex16(fsid).slice(0, 6)}`;

/**
 * The volume stores the path of its target. After a move, reads of released files would block, and
 * a copy would write to the target of its original.
 * @throws EINVAL
 */
export function checkNotMoved(baseDir: string, fsid: bigint): void {
  const path = policyPathIn(baseDir);
  if (!fs.existsSync(path)) return;

  const target = readPolicy(fs.readFileSync(path), path).policy.targets
    .flatMap((spec) => (spec.kind === 'folder' ? spec.folder : []))
    .find((folder) => basename(folder) === targetNameOf(fsid));
  if (target === undefined) return;

  const original = dirname(target);
  if (fs.existsSync(original) && fs.realpathSync(original) === fs.realpathSync(baseDir)) return;

  throw errnoError('EINVAL', `${baseDir}: this demo was created in ${original}, and its archive `
    + 'works only there: move it back, or name a new directory');
}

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

/**
 * Starts the agents if the volume has an archive, and creates one first if `create` is set.
 * A failure is a warning: the volume is usable without an archive.
 * @returns the text that introduces the archive; '' if there is none
 */
export async function startDemoArchive(io: CommandIo, baseDir: string, mounts: readonly MountInfo[],
  create: boolean): Promise<string> {
  const [first, last] = [mounts[0], mounts.at(-1)];
  if (first === undefined || last === undefined) return '';
  const target = join(baseDir, targetNameOf(first.fsid));
  if (!fs.existsSync(join(first.mountPoint, STATE_DIR)) || !fs.existsSync(target)) {
    if (!create) return '';
    const policy = policyPathIn(baseDir);
    // With a shorter delay, the agent can get ahead of the example's `archive copy`.
    fs.writeFileSync(policy, `targets:\n  demo: {folder: ${JSON.stringify(target)}}\nafter: 1m\n`);
    const { status, stderr } = await runCommand(
      [process.execPath, SCOUTFS, 'archive', 'init', '-p', first.mountPoint, policy]);
    if (status !== 0) {
      io.err(`${WARNING}the demo runs without an archive: ${stderr.trim()}`);
      return '';
    }
  }
  await Promise.all(mounts.map((m) => startAgent(io, m, join(baseDir, 'archive.log'))));
  const deviceBytes = fs.statSync(join(baseDir, 'data.img')).size;
  const overflowFiles = Math.ceil(1.25 * deviceBytes / OVERFLOW_FILE_BYTES);
  const [file, same] = [first, last].map((m) => shellWord(join(m.mountPoint, 'numbers')));
  const scoutfs = programCommand();
  return `An archive agent copies new files to ${target}.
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
