/**
 * `scoutfs scrub`: verifies the metadata checksums of volumes that may be mounted.
 *
 * Exit status, as for `check`: 0 no bad block, 1 corrupt, 2 the scrub could not run. A full scrub
 * reports its result to the volume's mounts on this host, for `doctor` and the metrics. --json
 * prints { "volumes": [{ "device", "blocks", "restarts", "seconds", "bad": [BAD] }] }, where BAD is
 * { "id", "blkno", "unit", "structure", "text", "isVital", "paths", "hasMore" }.
 */
import type { ScrubResult } from '../../admin/scrub.js';
import { scrub, targetsOf } from '../../admin/scrub.js';
import { BLOCK_LG_SIZE } from '../../core/constants.js';
import type { ScrubOptions } from '../../disk/scrub.js';
import { badBlockText } from '../../disk/scrub.js';
import { REPAIR_ADVICE } from '../../observe/corruption_log.js';
import { asScoutfsError } from '../../observe/errors.js';
import { completeSuggestions } from '../../util/suggestions.js';
import { bytesText, printable } from '../../util/text.js';
import type { Args, CommandIo, CommandSpec } from '../command.js';
import { UsageError } from '../command.js';
import { startProgress } from '../progress.js';
import { parseCount, parseSize } from '../values.js';

const CANNOT_RUN_STATUS = 2;
const DEFAULT_RATE = '16M';
const QUICK_BLOCKS = 64;

function show({ device, blocks, seconds, bad }: ScrubResult, io: CommandIo): void {
  for (const b of bad) {
    io.out(printable(badBlockText(b)));
    if (b.isVital) io.out('  prevents mounting read-write');
    for (const path of b.paths) io.out(`  affects '${printable(path)}'`);
    if (b.hasMore) io.out('  and more files');
  }
  const verdict = bad.length === 0 ? 'no bad blocks'
    : `${bad.length} bad block${bad.length === 1 ? '' : 's'}; ${
      completeSuggestions(REPAIR_ADVICE, { metaDevice: device })}`;
  io.out(`${printable(device)}: read ${blocks} blocks (${bytesText(blocks * BLOCK_LG_SIZE)}) in ${
    seconds.toFixed(1)} s: ${verdict}`);
}

async function run(args: Args, io: CommandIo): Promise<number> {
  const blknos = new Set(args.values('block').map(parseCount));
  const isQuick = args.flag('quick') || blknos.size > 0;
  const limits: ScrubOptions = !isQuick ? {}
    : { vitalBlocksMax: QUICK_BLOCKS, ...blknos.size === 0 ? {} : { blknos } };
  const bytesPerSec = parseSize(args.value('rate') ?? (isQuick ? '0' : DEFAULT_RATE));
  const isQuiet = args.flag('quiet');
  if (args.rest().length > 2) {
    throw new UsageError('too many arguments: give DIR or up to two devices');
  }
  const targets = targetsOf(args.rest(), isQuick);
  const volumes: ScrubResult[] = [];
  for (const target of targets) {
    try {
      const progress = startProgress(process.stderr.isTTY && !isQuiet);
      const result = await scrub(target, limits, bytesPerSec, progress, io);
      if (!isQuiet || result.bad.length > 0) show(result, io);
      volumes.push(result);
    } catch (e) {
      // One failing device must not keep the other volumes from being scrubbed.
      if (targets.length === 1) throw e;
      io.err(`scoutfs: scrub: ${printable(asScoutfsError(e).message)}`);
    }
  }
  io.result({ volumes });
  if (volumes.some((v) => v.bad.length > 0)) return 1;
  return volumes.length < targets.length ? CANNOT_RUN_STATUS : 0;
}

export const scrubCommand: CommandSpec = {
  name: 'scrub',
  group: 'Backup and repair',
  args: ['[DIR|DEVICE...]'],
  description: 'Verify all metadata checksums of the volume at DIR or on a metadata device ' +
    '(default: all volumes mounted here); exit status 1 for bad blocks, 2 if it cannot run',
  options: [
    { short: 'r', long: 'rate', value: 'SIZE',
      description: `Read at most SIZE bytes per second; 0 for no limit (default ${DEFAULT_RATE})` },
    { long: 'quick', description: 'Verify only the blocks that mounting and elections need' },
    { long: 'block', value: 'N',
      description: 'As --quick, and also verify metadata block N; may be repeated' },
    { short: 'q', long: 'quiet', description: 'Print nothing unless a block is bad' },
  ],
  json: true,
  usageStatus: CANNOT_RUN_STATUS,
  failureStatus: CANNOT_RUN_STATUS,
  run,
};
