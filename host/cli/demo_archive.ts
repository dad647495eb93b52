/**
 * The demo's archive: a directory target beside the images, and one agent per mount.
 *
 * Agents run in their own sessions, like the daemons, and exit when their mount is unmounted.
 */
import { spawn } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { STATE_DIR, editableCopy, readPolicy } from '../archiver.js';
import { REPORT_FILE, reportIn } from '../observe/archive/agent_report.js';
import { WARNING } from '../disk/advice.js';
import { isAgent } from '../env/os/archive_agents.js';
import { readControl } from '../env/os/control_access.js';
import { usersOf } from '../env/os/mount_users.js';
import { runCommand } from '../env/os/run_command.js';
import type { MountInfo } from '../env/os/rundir.js';
import { controlDirOf } from '../env/os/rundir.js';
import { bytesText, hex16, shellWord } from '../util/text.js';
import { messageOf } from './archive/session.js';
import type { CommandIo } from './command.js';
import { programCommand } from './demo_command.js';
import { SCOUTFS, TARGET_NAME, locateTargets } from './demo_targets.js';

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

/**
 * Starts the agents if the volume has an archive, and creates one first if `create` is set.
 * A failure is a warning: the volume is usable without an archive.
 * @returns the text that introduces the archive; '' if there is no usable one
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
    const text = `targets:\n  ${TARGET_NAME}: {folder: ${JSON.stringify(target)}}\nafter: 1m\n`;
    fs.writeFileSync(policy, editableCopy(readPolicy(Buffer.from(text), policy), io.env.random));
    const { status, stderr } = await runCommand([process.execPath, SCOUTFS, 'archive', 'init',
      '--same-disk', '-p', first.mountPoint, policy]);
    if (status !== 0) {
      io.err(`${WARNING}the demo runs without an archive: ${stderr.trim()}`);
      return '';
    }
  } else {
    try {
      destination = await locateTargets(io, first.mountPoint, target);
    } catch (e) {
      io.err(`${WARNING}the demo starts no agent, so reads of released files can block: ${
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
