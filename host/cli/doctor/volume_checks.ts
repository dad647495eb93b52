/**
 * The volume and its mounts over time: space and when it ends, work that is left over, damage,
 * refused peers, and what the logs have complained of.
 */
import { BLOCK_LG_SIZE, BLOCK_SM_SIZE } from '../../core/constants.js';
import { sizeText } from '../../disk/sizes.js';
import { hex16 } from '../../observe/log.js';
import { FEED_LATE_MS } from '../../server/feed_holders.js';
import { fieldsOf } from '../cluster_view.js';
import type { Check, Facts, Finding, LogLine, MountLook } from './finding.js';
import { note, trouble, warning } from './finding.js';

const HOUR_SEC = 3600;
const DAY_SEC = 24 * HOUR_SEC;
/** Growth over a shorter time says little of the next days. */
const FORECAST_LEAST_SEC = 6 * HOUR_SEC;
const FORECAST_DAYS = 30;
const [FULL_PART, TIGHT_PART] = [0.01, 0.1];
/** Merges take seconds. */
const MERGE_MAX_SEC = 600;
/** Four are merged into one at a time. */
const SRCH_LOGS_MAX = 24;
/** As many as the control file counts. */
const ORPHANS_MANY = 256;
const LOG_MAX_BYTES = 1024 ** 3;
const MESSAGES_MAX = 4;
const MESSAGE_CHARS = 160;

/** Lines of `debug/volume` by their first word. */
function linesOf(m: MountLook, word: string): ReadonlyMap<string, string>[] {
  return (m.files?.get('debug/volume') ?? '').split('\n').filter((l) => l.startsWith(`${word} `))
    .map((l) => fieldsOf(l.slice(word.length + 1)));
}

/** One mount of each volume that says how it is. */
function speakers(f: Facts): MountLook[] {
  return f.clusters.flatMap((c) => f.mounts.find((m) =>
    c.here.some((h) => h.ident === m.mount.ident) && linesOf(m, 'data').length > 0) ?? []);
}

interface Space {
  kind: 'metadata' | 'data';
  total: number;
  /** what may still be used */
  free: number;
  blockBytes: number;
  /** the oldest that is known */
  before: { free: number; secs: number } | null;
}

function spacesOf(m: MountLook): Space[] {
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
  metadata: 'remove files, or make the metadata device larger and run scoutfs resize-devices -m',
  data: 'release what the archive has, remove files, or make the data device larger and run ' +
    'scoutfs resize-devices -d',
};

function forecast(s: Space): number {
  if (s.before === null || s.before.secs < FORECAST_LEAST_SEC) return Infinity;
  const perSec = (s.before.free - s.free) / s.before.secs;
  return perSec <= 0 ? Infinity : s.free / perSec / DAY_SEC;
}

function shortage(subject: string, s: Space): Finding[] {
  const text = `${sizeText(s.free * s.blockBytes)} of ${sizeText(s.total * s.blockBytes)} are ` +
    `left for ${s.kind}`;
  if (s.free <= s.total * FULL_PART) return [trouble(subject, text, ADVICE[s.kind])];
  const days = forecast(s);
  if (days < FORECAST_DAYS) {
    return [warning(subject, `${text}, which last for ${days < 2 ? `${Math.round(days * 24)} hours`
      : `${Math.round(days)} days`} at the pace since ${
      Math.round((s.before?.secs ?? 0) / HOUR_SEC)} hours`, ADVICE[s.kind])];
  }
  return s.free <= s.total * TIGHT_PART ? [warning(subject, text, ADVICE[s.kind])] : [];
}

const space: Check = {
  name: 'space',
  well: (f) => speakers(f).flatMap((m) => spacesOf(m).map((s) =>
    `${sizeText(s.free * s.blockBytes)} left for ${s.kind}`)).join(', '),
  find: (f) => speakers(f).flatMap((m) => spacesOf(m).flatMap((s) =>
    shortage(m.mount.mountPoint, s))),
};

const backlog: Check = {
  name: 'work left over',
  well: (f) => speakers(f).length > 0 ? 'merges and compactions keep up' : '',
  find: (f) => speakers(f).flatMap((m) => {
    const { mountPoint } = m.mount;
    const found: Finding[] = [];
    const mergeSec = Math.floor(Number(linesOf(m, 'log_merge')[0]?.get('secs_since') ?? 0));
    if (mergeSec >= MERGE_MAX_SEC) {
      found.push(warning(mountPoint, `a log merge has been going on for ${mergeSec} s: reading ` +
        'gets slower and metadata fills up meanwhile', 'see the logs of ' +
        'all mounts; one that works on a part and does not answer can be unmounted'));
    }
    const logs = Number(linesOf(m, 'srch')[0]?.get('logs') ?? 0);
    if (logs >= SRCH_LOGS_MAX) {
      found.push(warning(mountPoint, `${logs} search files wait to be compacted: searches for ` +
        'xattrs get slower', 'see in the logs of all mounts ' +
        'whether compactions fail; set their srch/compact_delay_ms to 1000 for a while'));
    }
    const orphans = Number(/^orphans (\d+)$/m.exec(m.files?.get('debug/volume') ?? '')?.[1] ?? 0);
    if (orphans >= ORPHANS_MANY) {
      found.push(warning(mountPoint, `${orphans} or more removed files still have their space: ` +
        'they are open somewhere, or nobody has looked for them yet', 'end programs that keep ' +
        'removed files open (lsof +L1); make orphan_scan_delay_ms shorter'));
    }
    return found;
  }),
};

const feed: Check = {
  name: 'change feed',
  well: (f) => speakers(f).length > 0 ? 'no mount holds it back' : '',
  find: (f) => speakers(f).flatMap((m) => linesOf(m, 'feed_held').flatMap((line) => {
    const secs = Math.floor(Number(line.get('secs_since')));
    if (secs * 1000 < FEED_LATE_MS) return [];
    const rid = line.get('rid') ?? '';
    const here = f.mounts.find(({ mount }) => hex16(mount.rid) === rid)?.mount.mountPoint;
    return [trouble(m.mount.mountPoint, `mount ${rid} at ${line.get('addr') ?? ''}${
      here === undefined ? '' : ` (${here})`} has held back the change feed for ${secs} s: ` +
      `watch and walk-inodes list nothing from seq ${line.get('seq') ?? ''} on`,
    'run scoutfs doctor on that host; the feed continues when the mount commits or is fenced')];
  })),
};

function counterOf(m: MountLook, name: string): number {
  return Number(m.files?.get(`counters/${name}`)?.trim() ?? 0);
}

const damage: Check = {
  name: 'damage',
  well: (f) => f.mounts.some((m) => m.files !== null) ? 'no mount has met any' : '',
  find: (f) => f.mounts.flatMap((m) => {
    const names = [...m.files?.keys() ?? []].filter((name) => name.startsWith('counters/corrupt_'))
      .map((name) => name.slice('counters/'.length)).filter((name) => counterOf(m, name) > 0);
    return names.length === 0 ? [] : [trouble(m.mount.mountPoint, 'has met damaged metadata: ' +
      names.join(', '), 'unmount everywhere, then scoutfs check')];
  }),
};

const peers: Check = {
  name: 'peers',
  well: (f) => f.mounts.some((m) => m.files !== null) ? 'nobody sends what no node sends' : '',
  find: (f) => f.mounts.flatMap((m) => {
    const nr = counterOf(m, 'net_recv_invalid_message') + counterOf(m, 'quorum_recv_invalid');
    return nr === 0 ? [] : [warning(m.mount.mountPoint, `has refused ${nr} messages that no node ` +
      'sends: something else talks to its port', 'see their addresses in the log; peer_networks=' +
      'ADDRESS/BITS keeps others out')];
  }),
};

const settings: Check = {
  name: 'settings',
  well: (f) => f.mounts.some((m) => m.files !== null) ? 'none is left over from a search for faults'
    : '',
  find: (f) => f.mounts.flatMap((m) => {
    const level = m.files?.get('log_level')?.trim() ?? '';
    const armed = [...m.files ?? []].filter(([name, text]) =>
      name.startsWith('debug/trigger/') && text.trim() === '1').map(([name]) => name);
    const control = `/run/scoutfs/${m.mount.ident}`;
    return [
      ...level !== 'debug' && level !== 'trace' ? [] : [warning(m.mount.mountPoint,
        `logs at the level ${level}: the log grows fast, and the mount is slower`,
        `echo info > ${control}/log_level`)],
      ...armed.map((name) => warning(m.mount.mountPoint, `${name} is armed, which is for tests`,
        `echo 0 > ${control}/${name}`)),
    ];
  }),
};

/** Messages that differ in numbers only are one. */
function kindsOf(lines: readonly LogLine[]): { last: LogLine; nr: number }[] {
  const kinds = new Map<string, { last: LogLine; nr: number }>();
  for (const line of lines) {
    const key = line.text.replace(/[0-9a-f]*\d[0-9a-f]*/g, 'N');
    kinds.set(key, { last: line, nr: (kinds.get(key)?.nr ?? 0) + 1 });
  }
  return [...kinds.values()].sort((a, b) => b.nr - a.nr);
}

/** Line breaks are escaped in logs; what follows the first is where in the program it was. */
function firstLine(text: string): string {
  return text.split('\\n', 1)[0] ?? '';
}

const DAMAGE = /\b(BLOCK|BTREE|ALLOC|SRCH)_[A-Z_]+\b|damaged|checksum/;

const logs: Check = {
  name: 'logs',
  well: (f) => f.logs.length > 0 ? 'no errors since yesterday' : '',
  find: (f) => f.logs.flatMap(({ path, sizeBytes, lines }) => {
    const found: Finding[] = [];
    const kinds = kindsOf(lines.filter((l) => l.level === 'error'));
    for (const { last, nr } of kinds.slice(0, MESSAGES_MAX)) {
      const isDamage = DAMAGE.test(last.text);
      found.push((isDamage ? trouble : warning)(path, `${nr === 1 ? '' : `${nr} times, last `}${
        last.time}: ${firstLine(last.text).slice(0, MESSAGE_CHARS)}`,
      isDamage ? 'unmount everywhere, then scoutfs check' : ''));
    }
    const more = kinds.length - MESSAGES_MAX;
    if (more > 0) found.push(warning(path, `${more} more kinds of errors since yesterday`));
    const warnings = lines.filter((l) => l.level === 'warn').length;
    if (warnings > 0) found.push(note(path, `${warnings} warnings since yesterday`));
    if (sizeBytes >= LOG_MAX_BYTES) {
      found.push(warning(path, `has ${sizeText(sizeBytes)}`, 'have logrotate rotate it'));
    }
    return found;
  }),
};

export const VOLUME_CHECKS: readonly Check[] =
  [space, backlog, feed, damage, peers, settings, logs];
