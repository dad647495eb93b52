/**
 * Verifies the blocks that mounting needs, and looks up the files behind known bad blocks.
 *
 * `scoutfs scrub` does both in a child process, so that a device that hangs blocks only the child.
 * The sync logs are read in the same way.
 */
import { fileURLToPath } from 'node:url';
import { runBounded } from '../../env/os/run_with_timeout.js';
import { programUrl } from '../../env/paths.js';
import type { ScrubResult } from '../scrub.js';
import type { VolumeFacts } from './finding.js';

/** The device has just answered a probe, so this is reached only if it is very slow. */
const TIMEOUT_MS = 30_000;
/** Ends the search for paths on a large volume. Unlike elapsed time, it does not depend on load. */
const CPU_MAX_SEC = 4;
/** Exit status 1 is a result too. */
const SCRIPT =
  `unset NODE_OPTIONS NODE_EXTRA_CA_CERTS; ulimit -t ${CPU_MAX_SEC}; "$@"; [ $? -le 1 ]`;

async function resultOf(args: readonly string[]): Promise<unknown> {
  const out = await runBounded(SCRIPT,
    [process.execPath, fileURLToPath(programUrl('cli/scoutfs.js')), ...args], TIMEOUT_MS);
  return out === null || out.length === 0 ? null : JSON.parse(out.toString());
}

async function scrub(metaPath: string, options: readonly string[]):
Promise<ScrubResult['bad'] | null> {
  const result = await resultOf(['scrub', '--json', ...options, '--', metaPath]);
  return (result as { volumes: ScrubResult[] } | null)?.volumes[0]?.bad ?? null;
}

type SyncLogStatus = Required<VolumeFacts>['syncLogs'];

export async function syncLogStatus(metaPath: string, dataPath: string): Promise<SyncLogStatus> {
  const args = ['sync-log', '--json', '--', 'status', metaPath, dataPath];
  return await resultOf(args) as SyncLogStatus;
}

/**
 * The bad blocks among those that mounting needs and, if time permits, `blknos`.
 * @returns null if not even the former could be verified
 */
export async function probeBlocks(metaPath: string, blknos: readonly number[]):
Promise<ScrubResult['bad'] | null> {
  const [quick, known] = await Promise.all([scrub(metaPath, ['--quick']),
    blknos.length === 0 ? null : scrub(metaPath, blknos.map((blkno) => `--block=${blkno}`))]);
  return known ?? quick;
}
