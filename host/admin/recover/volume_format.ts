/**
 * Chooses the on-disk format of a volume that `scoutfs recover` creates, and explains it.
 *
 * Invariant: upstream's module refuses a volume with the sync log, so the log is on only if the
 * owner record or the dump shows that it was, and neither contradicts that.
 */
import type { VolumeFormat } from '../../archiver.js';
import { FORMAT_VERSION_MAX } from '../../core/format.js';
import type { DumpHead } from '../../tools/dump/head.js';
import { shellWord } from '../../util/text.js';
import type { Devices } from '../setup/plan.js';

type Dumped = Pick<DumpHead, 'formatVersion' | 'sync_log'>;

/** @param recorded by the archive's owner @param dump the one that the recovery loads */
export function chooseFormat(recorded: VolumeFormat | null, dump?: Dumped): VolumeFormat {
  if (dump === undefined) {
    // A later release can have recorded a version that this one cannot create.
    const version = Math.min(recorded?.version ?? Infinity, FORMAT_VERSION_MAX);
    return { version, hasSyncLog: recorded?.hasSyncLog === true };
  }

  const hasSyncLog = dump.sync_log === true && recorded?.hasSyncLog !== false;
  return { version: dump.formatVersion, hasSyncLog };
}

/** Lines for the plan. */
export function formatLines(d: Devices, recorded: VolumeFormat | null, dump?: Dumped): string[] {
  const { version, hasSyncLog } = chooseFormat(recorded, dump);
  const lines = [`Format version ${version}, ${hasSyncLog ? 'with' : 'without'} the sync log`];

  const turnOn = 'To turn the log on, unmount the volume and run: '
    + `scoutfs sync-log on ${shellWord(d.meta)} ${shellWord(d.data)}`;
  if (recorded === null && dump === undefined) {
    lines.push("The archive does not record the original's format", turnOn);
  } else if (!hasSyncLog && (recorded?.hasSyncLog === true || dump?.sync_log === true)) {
    lines.push('The dump and the archive disagree on whether the original had the log', turnOn);
  }

  if (recorded !== null && recorded.version > version) {
    lines.push(`The original had been upgraded to version ${recorded.version}`);
  }
  return lines;
}
