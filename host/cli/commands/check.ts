/**
 * `scoutfs check`: validates a whole volume against the on-disk format (fsck). With --online, that
 * is one commit of a mounted volume.
 *
 * Exit status, as for grep(1): 0 consistent, 1 corrupt, 2 the check could not run. Nothing is
 * written. Progress goes to standard error.
 */
import { rateLimited } from '../../admin/pacing.js';
import { KINDS, checkVolume } from '../../tools/check.js';
import type { CheckOptions, CheckReport, Finding, FindingId } from '../../tools/check.js';
import { liveQuorumBlocks, snapshotDevice } from '../../tools/snapshot.js';
import type { Device } from '../../env/device.js';
import { counted, printable } from '../../util/text.js';
import type { Args, CommandIo, CommandSpec } from '../command.js';
import { withHold } from '../../admin/online.js';
import { toolProgress } from '../progress.js';
import { RATE_OPTION, rateOf } from '../rate_limit.js';
import { parseInRange } from '../values.js';
import { forReading, withPair } from '../../tools/with_devices.js';

const USAGE_STATUS = 2;
const MAX_FINDINGS_LIMIT = 1_000_000;
const DEFAULT_MAX_FINDINGS = '1000';

export function findingLine(f: Finding): string {
  const where = [
    f.path === undefined ? '' : ` path '${printable(f.path)}'`,
    f.key === undefined ? '' : ` key ${f.key}`,
  ].join('');
  return `${f.id}: ${f.message}${where}`;
}

function isFindingId(id: string): id is FindingId {
  return id in KINDS;
}

/** The count and meaning of each kind of finding. */
function countLines(report: CheckReport): string[] {
  return Object.entries(report.summary.counts).map(([id, n]) =>
    `  ${String(n).padStart(10)} ${id}: ${isFindingId(id) ? KINDS[id] : ''}`);
}

function summaryLines({ summary: s }: CheckReport): string[] {
  return [
    `  metadata blocks: ${s.metaBlocks}, ${s.usedMetaBlocks} used, ${s.freeMetaBlocks} free, ` +
      `${s.lostMetaBlocks} lost`,
    `  data blocks:     ${s.dataBlocks}, ${s.mappedDataBlocks} mapped, ${s.freeDataBlocks} free`,
    `  items:           ${s.items} in ${s.btreeBlocks} btree blocks`,
    `  inodes:          ${s.inodes}, ${s.directories} directories, ${s.orphans} orphans`,
    `  entries:         ${s.entries}, ${s.xattrs} xattrs, ${s.extents} extents, ` +
      `${s.srchEntries} search entries`,
    `  log trees:       ${s.logTrees}, ${s.mountedClients} mounted clients`,
    ...s.sync_log_records === undefined ? []
      : [`  sync log:        ${counted(s.sync_log_records, 'valid record')}`],
  ];
}

function verdict({ findings }: CheckReport): string {
  if (findings.length === 0) return 'The volume is consistent.';
  return findings.every((f) => f.id === 'CHK_SUPER_SIZE')
    ? 'The size of the volume does not match a device.' : 'The volume is corrupt.';
}

function show(report: CheckReport, args: Args, io: CommandIo): void {
  for (const f of report.findings) {
    io.out(findingLine(f));
    for (const path of f.behind?.paths ?? []) io.out(`  affects '${printable(path)}'`);
    if (f.behind?.hasMore === true) io.out('  and more files');
  }
  if (args.flag('verbose')) for (const n of report.notes) io.out(`note: ${findingLine(n)}`);
  const kinds = countLines(report);
  if (kinds.length > 0) io.out(['Found:', ...kinds].join('\n'));
  io.out(['Volume:', ...summaryLines(report)].join('\n'));
  io.out(verdict(report));
}

function checkOnline(io: CommandIo, shared: Device, data: Device, bytesPerSec: number,
  opts: CheckOptions): Promise<CheckReport> {
  return withHold(io, shared, bytesPerSec, async (held) => {
    data.refreshSize?.();
    const meta = snapshotDevice(held.meta, held.sb, await liveQuorumBlocks(shared, io.env.clock));
    const report = await checkVolume(meta, data, opts);
    held.end();
    return report;
  });
}

async function run(args: Args, io: CommandIo): Promise<number> {
  const maxFindings = parseInRange(args.value('max-findings') ?? DEFAULT_MAX_FINDINGS,
    'max-findings', 1, MAX_FINDINGS_LIMIT);
  const bytesPerSec = rateOf(args);
  const progress = toolProgress(io, args.flag('quiet'));
  const opts: CheckOptions = {
    maxFindings, onProgress: (done, total) => { progress.update('checking', done, total); },
  };
  try {
    const report = await withPair(io.env, forReading(args.positional(0)),
      forReading(args.positional(1)), (meta, data) => args.flag('online')
        ? checkOnline(io, meta, data, bytesPerSec, opts)
        : checkVolume(rateLimited(meta, io.env.clock, bytesPerSec), data,
          { ...opts, readsFreeBlocks: true }));
    progress.stop();
    if (!args.flag('quiet')) show(report, args, io);
    io.result(report);
    return report.findings.length === 0 ? 0 : 1;
  } finally {
    progress.stop();
  }
}

export const checkCommand: CommandSpec = {
  name: 'check',
  group: 'Backup and repair',
  args: ['META-DEVICE', 'DATA-DEVICE'],
  description: 'Check the metadata of a filesystem (read-only fsck)',
  options: [
    { long: 'online', description: 'Check a filesystem that is mounted on this host' },
    RATE_OPTION,
    { short: 'v', long: 'verbose', description: 'Also show notes: unusual but valid states' },
    { short: 'q', long: 'quiet', description: 'Only set the exit status' },
    { long: 'max-findings', value: 'N',
      description: 'Show at most this many findings (default 1000); all are counted' },
  ],
  json: true,
  usageStatus: USAGE_STATUS,
  failureStatus: USAGE_STATUS,
  printsAdvice: true,
  examples: [
    ['Check a mounted volume', 'scoutfs check --online /dev/meta /dev/data'],
  ],
  run,
};
