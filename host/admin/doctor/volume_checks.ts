/**
 * Volume checks: free space and its forecast, background work backlog, the change feed, corruption,
 * rejected peers, debug settings and logged errors.
 */
import { BLOCK_LG_SIZE, BLOCK_SM_SIZE } from '../../core/constants.js';
import { badBlockText } from '../../disk/scrub.js';
import { reportIn } from '../../observe/archive/agent_report.js';
import type { Corruption } from '../../observe/corruption_log.js';
import { CORRUPTION_FILE, REPAIR_ADVICE, blockName, isSmallBlock, parseCorruptions } from
  '../../observe/corruption_log.js';
import { DATA_MISMATCHES_FILE, parseDataMismatches } from '../../observe/data_mismatches.js';
import { FEED_LATE_MS } from '../../server/feed_holders.js';
import { bytesText, counted, hex16 } from '../../util/text.js';
import { timeText } from '../../env/clock.js';
import { fieldsOf } from '../cluster_view.js';
import { SYNC_LOG_ADVICE, SYNC_LOG_CORRUPT } from '../../disk/sync_log/read.js';
import { hasPassedSince } from './fence_devices.js';
import { clusterKey } from './key_check.js';
import type { Check, Facts, Finding, LogLine, MountFacts, VolumeFacts } from './finding.js';
import { hostOf, note, problem, warning } from './finding.js';

const HOUR_SEC = 3600;
const DAY_SEC = 24 * HOUR_SEC;
/** Growth over a shorter period is a poor predictor for the next days. */
const FORECAST_LEAST_SEC = 6 * HOUR_SEC;
const FORECAST_DAYS = 30;
const [FULL_PART, TIGHT_PART] = [0.01, 0.1];
/** Merges take seconds. */
const MERGE_MAX_SEC = 600;
/** Compaction sorts four log files at a time. */
const SRCH_LOGS_MAX = 24;
/** The cap on the count in the control file. */
const ORPHANS_MANY = 256;
const LOG_MAX_BYTES = 1024 ** 3;
const PATHS_MAX = 10;
const MESSAGES_MAX = 4;
const MESSAGE_CHARS = 160;

/** Lines of `debug/volume` by their first word. */
function linesOf(m: MountFacts, word: string): ReadonlyMap<string, string>[] {
  return (m.files?.get('debug/volume') ?? '').split('\n').filter((l) => l.startsWith(`${word} `))
    .map((l) => fieldsOf(l.slice(word.length + 1)));
}

/** One mount per volume that reports the volume's state. */
function reporters(f: Facts): MountFacts[] {
  return f.clusters.flatMap((c) => f.mounts.find((m) =>
    c.here.some((h) => h.ident === m.mount.ident) && linesOf(m, 'data').length > 0) ?? []);
}

interface Space {
  kind: 'metadata' | 'data';
  total: number;
  /** usable free blocks, excluding the reserve */
  free: number;
  blockBytes: number;
  /** the oldest recorded sample */
  before: { free: number; secs: number } | null;
}

function spacesOf(m: MountFacts): Space[] {
  const before = linesOf(m, 'before')
    .reduce<ReadonlyMap<string, string> | null>((a, b) =>
      Number(b.get('secs_since')) > Number(a?.get('secs_since') ?? 0) ? b : a, null);
  return (['meta', 'data'] as const).flatMap((word) => {
    const [line] = linesOf(m, word);
    if (line === undefined) return [];
    const reserved = Number(line.get('reserved') ?? 0);
    return [{
      kind: word === 'meta' ? 'metadata' : 'data', total: Number(line.get('total')),
      free: Math.max(0, Number(line.get('free')) - reserved),
      blockBytes: word === 'meta' ? BLOCK_LG_SIZE : BLOCK_SM_SIZE,
      before: before === null ? null
        : { free: Number(before.get(word)) - reserved, secs: Number(before.get('secs_since')) },
    }];
  });
}

const ADVICE = {
  metadata: 'remove files, or grow the metadata device and run scoutfs resize-devices -m SIZE',
  data: 'release archived files, remove files, or grow the data device and run ' +
    'scoutfs resize-devices -d SIZE',
};

function forecast(s: Space): number {
  if (s.before === null || s.before.secs < FORECAST_LEAST_SEC) return Infinity;
  const perSec = (s.before.free - s.free) / s.before.secs;
  return perSec <= 0 ? Infinity : s.free / perSec / DAY_SEC;
}

function isArchiving({ mounts }: Facts, fsid: bigint): boolean {
  return mounts.filter(({ mount }) => mount.fsid === fsid).map(({ files }) => reportIn(files))
    .some((report) => report?.running === true && report.targets.length > 0);
}

/** @param isReleased an agent frees this space, so its growth predicts no shortage */
function shortage(subject: string, s: Space, isReleased: boolean): Finding[] {
  const text = `${bytesText(s.free * s.blockBytes)} of ${bytesText(s.total * s.blockBytes)} are ` +
    `left for ${s.kind}`;
  const lowId = `low:${s.kind}`;
  if (s.free <= s.total * FULL_PART) return [problem(lowId, subject, text, ADVICE[s.kind])];

  const days = forecast(s);
  const outlook = days >= FORECAST_DAYS ? '' : `, enough for ${
    days < 2 ? `${Math.round(days * 24)} hours` : `${Math.round(days)} days`
  } at the rate of the last ${Math.round((s.before?.secs ?? 0) / HOUR_SEC)} hours`;
  if (s.free <= s.total * TIGHT_PART) {
    return [warning(lowId, subject, text + outlook, ADVICE[s.kind])];
  }
  if (outlook === '') return [];

  const growthId = `growing:${s.kind}`;
  const growth = `${s.kind} usage is growing: ${text}${outlook}`;
  return [isReleased ? note(growthId, subject, growth)
    : warning(growthId, subject, growth, ADVICE[s.kind])];
}

const space: Check = {
  name: 'space',
  okText: (f) => reporters(f).flatMap((m) => spacesOf(m).map((s) =>
    `${bytesText(s.free * s.blockBytes)} left for ${s.kind}`)).join(', '),
  find: (f) => reporters(f).flatMap((m) => spacesOf(m).flatMap((s) =>
    shortage(m.mount.mountPoint, s, s.kind === 'data' && isArchiving(f, m.mount.fsid)))),
};

const backlog: Check = {
  name: 'work left over',
  okText: (f) => reporters(f).length > 0 ? 'merges and compactions are keeping up' : '',
  find: (f) => reporters(f).flatMap((m) => {
    const { mountPoint } = m.mount;
    const found: Finding[] = [];
    const mergeSec = Math.floor(Number(linesOf(m, 'log_merge')[0]?.get('secs_since') ?? 0));
    if (mergeSec >= MERGE_MAX_SEC) {
      found.push(problem('slow_merge', mountPoint,
        `a log merge has been running for ${mergeSec} s: reads slow ` +
        'down and metadata usage grows until it completes', 'check the logs of all mounts; ' +
        'unmount any mount that holds a merge request and is not responding'));
    }
    const logs = Number(linesOf(m, 'srch')[0]?.get('logs') ?? 0);
    if (logs >= SRCH_LOGS_MAX) {
      found.push(warning('srch_logs', mountPoint,
        `${logs} srch files are waiting for compaction: xattr ` +
        'searches slow down', 'check the logs of all mounts for compaction errors; temporarily ' +
        'set their srch/compact_delay_ms to 1000'));
    }
    const orphans = Number(/^orphans (\d+)$/m.exec(m.files?.get('debug/volume') ?? '')?.[1] ?? 0);
    if (orphans >= ORPHANS_MANY) {
      found.push(warning('orphans', mountPoint,
        `${orphans} or more unlinked files still use space: they ` +
        'are still open, or the orphan scan has not reached them', 'stop processes that hold ' +
        'unlinked files open (lsof +L1); reduce orphan_scan_delay_ms'));
    }
    return found;
  }),
};

/** Without a working leader no mount commits, so healthy ones hold back the feed too. */
function canCommit({ clusters }: Facts, { mount }: MountFacts): boolean {
  return !clusters.flatMap((c) => c.waiting).some(({ ident, kind }) =>
    ident === mount.ident && ['server', 'recovery', 'request'].includes(kind));
}

const feed: Check = {
  name: 'change feed',
  okText: (f) => reporters(f).length > 0 ? 'no mount is holding it back' : '',
  find: (f) => reporters(f).flatMap((m) => linesOf(m, 'feed_held').flatMap((line) => {
    const secs = Math.floor(Number(line.get('secs_since')));
    if (secs * 1000 < FEED_LATE_MS) return [];
    const rid = line.get('rid') ?? '';
    const here = f.mounts.find(({ mount }) => hex16(mount.rid) === rid)?.mount.mountPoint;
    return [{ ...problem('held', m.mount.mountPoint, `mount ${rid} at ${line.get('addr') ?? ''}${
      here === undefined ? '' : ` (${here})`} has held back the change feed for ${secs} s: ` +
      `watch and walk-inodes list nothing from seq ${line.get('seq') ?? ''} on`,
    'run scoutfs doctor on that host; the feed continues when the mount commits or is fenced'),
    parties: canCommit(f, m) ? [here ?? hostOf(line.get('addr') ?? '')] : [] }];
  })),
};

function counterOf(m: MountFacts, name: string): number {
  return Number(m.files?.get(`counters/${name}`)?.trim() ?? 0);
}

/** A block that a mount has found corrupt, with the files behind it if they were looked up. */
function corruptBlock(f: Facts, m: MountFacts, c: Corruption): Finding {
  const id = `block:${c.id}`;
  if (c.id === SYNC_LOG_CORRUPT) {
    return problem(id, m.mount.mountPoint, `${c.id}: a sync log is corrupt at ${blockName(c)}`,
      SYNC_LOG_ADVICE);
  }
  const bad = f.volumes.find((v) => v.mounts.includes(m))?.badBlocks
    ?.find((b) => b.blkno === c.blkno && !isSmallBlock(c));
  const paths = bad?.paths ?? [];
  const hasMore = paths.length > PATHS_MAX || bad?.hasMore === true;
  const affects = paths.length === 0 ? '' : `; it affects ${
    paths.slice(0, PATHS_MAX).map((p) => `'${p}'`).join(', ')}${hasMore ? ' and more' : ''}`;
  return problem(id, m.mount.mountPoint, `${c.id}: ${blockName(c)} is corrupt${
    c.isVital ? ' and prevents mounting read-write' : ''}${affects}`,
  `${bad === undefined || hasMore ? 'scoutfs scrub lists the affected files; ' : ''}${
    REPAIR_ADVICE}`);
}

function probedBlocks({ meta, badBlocks = [] }: VolumeFacts): Finding[] {
  if (badBlocks === null) {
    return [warning('unverified', meta.path, 'the blocks that mounting needs could not be verified',
      'run scoutfs scrub --quick META-DEVICE for the reason')];
  }
  return badBlocks.filter((b) => b.isVital || b.unit === 'small').map((b) =>
    problem(b.isVital ? 'unmountable' : `block:${b.id}`, meta.path,
      `${b.isVital ? 'the volume cannot be mounted read-write: ' : ''}${badBlockText(b)}`,
      b.isVital ? REPAIR_ADVICE : `mount the slot's member, or ${REPAIR_ADVICE}`));
}

const corruption: Check = {
  name: 'damage',
  okText: (f) => f.mounts.some((m) => m.files !== null) ? 'no corruption detected' : '',
  find: (f) => [
    ...f.volumes.flatMap(probedBlocks),
    ...f.mounts.flatMap((m) => {
      const names = [...m.files?.keys() ?? []].filter((n) => n.startsWith('counters/corrupt_'))
        .map((name) => name.slice('counters/'.length)).filter((name) => counterOf(m, name) > 0);
      const rewritten = counterOf(m, 'quorum_read_invalid_block');
      return [
        ...parseCorruptions(m.files?.get(CORRUPTION_FILE) ?? '').map((c) => corruptBlock(f, m, c)),
        ...names.length === 0 ? [] : [problem('counters', m.mount.mountPoint,
          `detected corrupt metadata: ${names.join(', ')}`, REPAIR_ADVICE)],
        ...rewritten === 0 ? [] : [problem('quorum_block', m.mount.mountPoint,
          'its quorum block was corrupt, and has been rewritten',
          'check the metadata device and run scoutfs scrub')],
      ];
    }),
  ],
};

const merges: Check = {
  name: 'stalled merges',
  okText: () => '',
  find: (f) => f.mounts.flatMap((m) => {
    const secs = /^merge_stalled secs_since (\d+)/m.exec(m.files?.get(CORRUPTION_FILE) ?? '')?.[1];
    return secs === undefined ? [] : [problem('failing', m.mount.mountPoint,
      `log merges have kept failing for ${secs} s: reads slow down and metadata usage grows`,
      `see the log; for a corrupt block, ${REPAIR_ADVICE}`)];
  }),
};

/** The counters never decrease, so the log supplies the time. Without it, the answer is yes. */
function mayHaveRefusedLately({ logs, nowSec }: Facts, m: MountFacts): boolean {
  const log = logs.find(({ path }) => path === m.logPath);
  if (log === undefined || m.files?.get('log_level')?.trim() === 'error') return true;

  const isPartlyRead = log.sizeBytes > Buffer.byteLength(log.text);
  const firstTime = /^\d{4}-\S+Z(?= )/m.exec(log.text)?.[0];
  const dayAgo = timeText({ sec: nowSec - DAY_SEC, nsec: 0 }).replace(' ', 'T');
  const coversDay = firstTime !== undefined && firstTime <= dayAgo;
  if (isPartlyRead && !coversDay) return true;

  return log.lines.some(({ text }) =>
    text.startsWith(`${m.mount.ident} `) && text.includes(': refused from '));
}

const peers: Check = {
  name: 'peers',
  okText: (f) => f.mounts.some((m) => m.files !== null)
    ? 'no invalid messages in the last 24 hours' : '',
  find: (f) => f.mounts.flatMap((m) => {
    const nr = counterOf(m, 'net_recv_invalid_message') + counterOf(m, 'quorum_recv_invalid');
    if (nr === 0 || !mayHaveRefusedLately(f, m)) return [];
    return [warning('invalid_messages', m.mount.mountPoint,
      `rejected ${nr} invalid messages from a peer, or from another program on its port`,
      'see the log for the source addresses; restrict ' +
      'peers with peer_networks=ADDRESS/BITS; this warning ends 24 hours after the last one')];
  }),
};

const settings: Check = {
  name: 'settings',
  okText: (f) => f.mounts.some((m) => m.files !== null) ? 'no debug settings are active' : '',
  find: (f) => f.mounts.flatMap((m) => {
    const level = m.files?.get('log_level')?.trim() ?? '';
    const armed = [...m.files ?? []].filter(([name, text]) =>
      name.startsWith('debug/trigger/') && text.trim() === '1').map(([name]) => name);
    const control = `/run/scoutfs/${m.mount.ident}`;
    return [
      ...level !== 'debug' && level !== 'trace' ? [] : [warning('log_level', m.mount.mountPoint,
        `the log level is ${level}: the log grows quickly and the mount is slower`,
        `echo info > ${control}/log_level`)],
      ...armed.map((name) => warning(`trigger:${name}`, m.mount.mountPoint,
        `test trigger ${name} is armed`,
        `echo 0 > ${control}/${name}`)),
    ];
  }),
};

/** Groups messages that differ only in numbers. */
function kindsOf(lines: readonly LogLine[]): { last: LogLine; nr: number }[] {
  const kinds = new Map<string, { last: LogLine; nr: number }>();
  for (const line of lines) {
    const key = line.text.replace(/[0-9a-f]*\d[0-9a-f]*/g, 'N');
    kinds.set(key, { last: line, nr: (kinds.get(key)?.nr ?? 0) + 1 });
  }
  return [...kinds.values()].sort((a, b) => b.nr - a.nr);
}

/** Newlines are escaped in logs. The text after the first one is a stack trace. */
function firstLine(text: string): string {
  return text.split('\\n', 1)[0] ?? '';
}

const CORRUPTION = /\b(BLOCK|BTREE|ALLOC|SRCH)_[A-Z_]+\b|corrupt|damaged|checksum/;

/** The mount and the inode. The path between them can contain the same words. */
const DATA_MISMATCH = /^(\S+) .*\binode (\d+)\)? differs from its archived copy at offset \d+/;
const MISMATCH_ADVICE = "check the data device, and run 'scoutfs archive verify --online PATH' " +
  'unless the file has been resolved; this warning ends after 24 hours';

/** Another check judges the files that a mount lists. A remount or a full list loses entries. */
function withoutListedMismatches({ mounts }: Facts, lines: readonly LogLine[]): LogLine[] {
  const listed = new Set(mounts.flatMap(({ mount, files }) =>
    parseDataMismatches(files?.get(DATA_MISMATCHES_FILE) ?? '')
      .map(({ ino }) => `${mount.ident} ${ino}`)));
  return lines.filter(({ text }) => {
    const [, ident = '', ino = ''] = DATA_MISMATCH.exec(text) ?? [];
    return !listed.has(`${ident} ${ino}`);
  });
}

const FENCE_ERROR = /could not be fenced|the fence agent failed for|not fenced within/;
/** The error is reported after the cluster has continued, because a fence program has no test. */
const FENCE_ADVICE = 'make sure that fencing works before the next host fails (for fence ' +
  'devices, run scoutfs fenced --check); this warning ends after 24 hours, or when the device ' +
  'passes a test';
const TESTED_ADVICE = 'the fence device has passed its test since; the test does not power off';
/** After a colon, the message gives another cause than the device. */
const FAILED_ADDR = /(?<= mount [0-9a-f]+ at )[\d.]+(?![\d.:])/g;

/** Whether the device of each host that could not be fenced has passed a test since. */
function areFenceErrorsResolved(f: Facts, errors: readonly LogLine[]): boolean {
  const lastTimes = new Map<string, string>();
  for (const { text, time } of errors.filter((line) => FENCE_ERROR.test(line.text))) {
    const addrs = text.match(FAILED_ADDR);
    if (addrs === null) return false;
    for (const addr of addrs) lastTimes.set(addr, time);
  }
  return [...lastTimes].every(([addr, time]) => hasPassedSince(f, addr, time));
}

/** A scrub does not read sync logs, which are in free blocks. */
function corruptionAdvice(message: string): string {
  return /sync log of mount|SYNC_LOG_CORRUPT/.test(message)
    ? `if it has not been repaired since, ${SYNC_LOG_ADVICE}`
    : `run scoutfs scrub; if it finds bad blocks, ${REPAIR_ADVICE}`;
}

/** systemd tries to mount the blank devices that replace lost ones, until `recover` starts. */
function isAboutFormerBlank({ mounts }: Facts, { text }: LogLine): boolean {
  const device =
    /^mount failed: \w+: (.+): no scoutfs super block: magic is 0x0+\b/.exec(text)?.[1];
  return device !== undefined && mounts.some(({ mount }) =>
    mount.connection !== null && [mount.metaDevice, mount.dataDevice].includes(device));
}

const logs: Check = {
  name: 'logs',
  okText: (f) => f.logs.length > 0 ? 'no errors in the last 24 hours' : '',
  find: (f) => f.logs.flatMap(({ path, sizeBytes, lines }) => {
    const found: Finding[] = [];
    const errors = withoutListedMismatches(f, lines)
      .filter((l) => l.level === 'error' && !isAboutFormerBlank(f, l));
    const isResolved = areFenceErrorsResolved(f, errors);
    const kinds = kindsOf(errors);
    for (const { last, nr } of kinds.slice(0, MESSAGES_MAX)) {
      const id = FENCE_ERROR.test(last.text) ? 'fence_error' : 'error';
      const text = `${nr === 1 ? '' : `${nr} times, last `}${
        last.time}: ${firstLine(last.text).slice(0, MESSAGE_CHARS)}`;

      if (DATA_MISMATCH.test(last.text)) {
        found.push(warning(id, path, text, MISMATCH_ADVICE));
      } else if (CORRUPTION.test(last.text)) {
        found.push(problem(id, path, text, corruptionAdvice(last.text)));
      } else if (id === 'error') found.push(warning(id, path, text));
      else if (isResolved) found.push(note(id, path, text, TESTED_ADVICE));
      else found.push(warning(id, path, text, FENCE_ADVICE));
    }
    const more = kinds.length - MESSAGES_MAX;
    if (more > 0) {
      found.push(warning('more_errors', path, `${more} more kinds of errors in the last 24 hours`));
    }
    const warnings = lines.filter((l) => l.level === 'warn').length;
    if (warnings > 0) {
      found.push(note('warnings', path, `${counted(warnings, 'warning')} in the last 24 hours`));
    }
    if (sizeBytes >= LOG_MAX_BYTES) {
      found.push(warning('large', path, `has grown to ${bytesText(sizeBytes)}`,
        'rotate it with logrotate'));
    }
    return found;
  }),
};

export const VOLUME_CHECKS: readonly Check[] =
  [space, backlog, merges, feed, corruption, peers, clusterKey, settings, logs];
