/**
 * The input of the metrics: one sample of the mount, its quorum member's thread and its volume.
 *
 * A sample costs the mount a fraction of a millisecond and never blocks for long. If a thread or
 * the server does not respond in time, the previous value is used. Free space is requested at most
 * every ten seconds, because the server has to read blocks for it.
 */
import type { AgentReport } from '../../observe/archive/agent_report.js';
import type { Clock } from '../../env/clock.js';
import { BLOCK_LG_SIZE, BLOCK_SM_SIZE } from '../../core/constants.js';
import type { NetStatfs } from '../../core/format.js';
import type { ChannelCounters } from '../../fuse/channel.js';
import type { CommitStage } from '../../mount/commit_stages.js';
import type { CorruptionLog } from '../../observe/corruption_log.js';
import type { CounterName } from '../../observe/counters.js';
import { C, Counters } from '../../observe/counters.js';
import type { OpTimes } from '../../observe/op_times.js';
import type { PendingKind } from '../../observe/pending.js';
import { PENDING_KINDS, parsePending } from '../../observe/pending.js';
import { reservedMetaBlocks } from '../../server/server.js';
import { withTimeout } from '../../util/async.js';
import type { MemberCounts } from '../member_states.js';
import { countMembers } from '../member_states.js';
import type { MountClient } from '../mount_client.js';
import type { ShownMount } from '../mount_files.js';

/** Time limit for the quorum member's thread to respond. */
const THREAD_LIMIT_MS = 500;
const SPACE_AGE_MS = 10_000;
const MEMBERS_AGE_MS = 5000;
const WORK_AGE_MS = 30_000;

export const QUORUM_ROLES = ['none', 'follower', 'candidate', 'leader'] as const;
export const MOUNT_STATES = ['connected', 'lost', 'recovering', 'fencing'] as const;

export interface Sample {
  /** The value of a counter, in all threads of the mount. */
  counter(name: CounterName): number;
  times: OpTimes;
  channel: Readonly<ChannelCounters>;
  /** Operations that wait for a lock, a block, a commit, the server or offline data. */
  parked: number;
  kernelInodes: number;
  locks: number;
  offlineWaiters: number;
  spaceWaiters: number;
  isConnected: boolean;
  hasSyncLog: boolean;
  commits: { retries: number; itemsWritten: number };
  /** Total seconds spent in each commit stage. */
  commitStages: Readonly<Record<CommitStage, number>>;
  core: { calls: number; waits: number; blocksRead: number; blocksWritten: number };
  /** Current waits by kind. */
  waits: Record<PendingKind, { nr: number; oldestSecs: number }>;
  quorum: { role: (typeof QUORUM_ROLES)[number]; term: number };
  /** Null except on the leader. */
  mounts: Record<(typeof MOUNT_STATES)[number], number> | null;
  /** Null until the quorum blocks have been read. */
  members: MemberCounts | null;
  /** Free metadata space that is not available to users, as `scoutfs df` counts it. */
  reservedBytes: number;
  /** Null until the server has replied. */
  space: Record<'metadata' | 'data', { total: number; free: number }> & { inodes: number } | null;
  /** Null except on the leader. */
  work: {
    openLogTrees: number; finalizedLogTrees: number; mergeSecs: number; orphans: number;
    srchLogs: number; srchSorted: number; srchCompacting: number;
  } | null;
  /** Null if no archive agent has run on this mount. */
  agent: AgentReport | null;
  corruption: Pick<CorruptionLog, 'blocks' | 'total' | 'mergeStalledMs' | 'scrubSec'>;
  /** Unix time of the last good online dump. */
  dumpSec: number | null;
  dumpPeriodSec: number | null;
  process: { cpuSecs: number; residentBytes: number; startSec: number };
}

export interface SampleSource {
  clock: Clock;
  client: MountClient;
  shown: ShownMount;
  session: { counters: ChannelCounters; inodes: number; parkedCount: number };
  times: OpTimes;
  agentFile: { readonly report: AgentReport | null };
}

export class Sampler {
  private memberCounts: Float64Array = new Float64Array(0);
  private quorum: Sample['quorum'] = { role: 'none', term: 0 };
  private waits = '';
  private mounts: Sample['mounts'] = null;
  private membersText = '';
  private membersAtMs = -Infinity;
  private clients = 0;
  private space: Sample['space'] = null;
  private spaceAtMs = -Infinity;
  private work: Sample['work'] = null;
  private workAtMs = -Infinity;
  private collecting = false;
  private readonly startSec: number;

  constructor(private readonly s: SampleSource) {
    this.startSec = s.clock.now().sec - process.uptime();
  }

  async take(): Promise<Sample> {
    const { client, session, times, clock } = this.s;
    this.sampleSpace();
    this.sampleWork();
    await withTimeout(clock, THREAD_LIMIT_MS,
      Promise.all([this.sampleMember(), this.sampleSlots()]));
    const counters = new Counters();
    client.core.addCounts(client.counters);
    counters.addSnapshot(client.counters.snapshot());
    counters.addSnapshot(this.memberCounts);
    const { user, system } = process.cpuUsage();
    return {
      counter: (name) => counters.at(C[name]),
      times, channel: session.counters, parked: session.parkedCount,
      kernelInodes: session.inodes, locks: client.locks.lockCount,
      spaceWaiters: client.spaceWaits.count, hasSyncLog: this.s.shown.hasSyncLog,
      offlineWaiters: client.fs.waiters.count, isConnected: client.client.isConnected,
      commits: client.trans.stats, commitStages: client.trans.stages.secs,
      core: client.core.stats, waits: waitsOf(this.waits),
      quorum: this.quorum, mounts: this.mounts, space: this.space, work: this.work,
      members: this.membersText === '' ? null : countMembers(this.membersText),
      reservedBytes: reservedMetaBlocks(this.clients) * BLOCK_LG_SIZE,
      agent: this.s.agentFile.report, corruption: client.corruption,
      dumpSec: client.holdFiles.dumpSec,
      dumpPeriodSec: client.holdFiles.dumpPeriodSec,
      process: { cpuSecs: (user + system) / 1e6, residentBytes: process.memoryUsage.rss(),
        startSec: this.startSec },
    };
  }

  private async sampleMember(): Promise<void> {
    const { client: { member }, shown } = this.s;
    this.waits = await shown.serverView('pending');
    if (member === null) return;
    const state = await member.state();
    this.memberCounts = state.counters;
    this.clients = state.clients;
    const role = /^role \d \((\w+)\)$/m.exec(state.text)?.[1];
    this.quorum = {
      role: QUORUM_ROLES.find((r) => r === role) ?? 'none',
      term: Number(/^term (\d+)$/m.exec(state.text)?.[1] ?? 0),
    };
    const known = member.isLeader ? await member.view('mounts') : '';
    const inState = (state: string): number => known.split(` state ${state}\n`).length - 1;
    this.mounts = known === '' ? null : {
      connected: inState('connected'), lost: inState('lost'),
      recovering: inState('recovering'), fencing: inState('fencing'),
    };
  }

  private async sampleSlots(): Promise<void> {
    const nowMs = this.s.clock.monotonicMs();
    if (nowMs - this.membersAtMs < MEMBERS_AGE_MS) return;
    this.membersAtMs = nowMs;
    this.membersText = await this.s.shown.members().catch(() => this.membersText);
  }

  /** Not awaited: there may be no server. */
  private sampleSpace(): void {
    const { clock, client: { client } } = this.s;
    const nowMs = clock.monotonicMs();
    if (this.collecting || nowMs - this.spaceAtMs < SPACE_AGE_MS) return;
    this.collecting = true;
    this.spaceAtMs = nowMs;
    client.statfs().then((s) => { this.space = spaceOf(s); }, () => undefined)
      .finally(() => { this.collecting = false; });
  }

  /** Not awaited, because it reads from the device. Only the leader does this. */
  private sampleWork(): void {
    const { clock, client: { member }, shown } = this.s;
    const nowMs = clock.monotonicMs();
    if (member?.isLeader !== true) this.work = null;
    else if (nowMs - this.workAtMs >= WORK_AGE_MS) {
      this.workAtMs = nowMs;
      shown.leftOver().then((lines) => { this.work = workOf(lines); }, () => undefined);
    }
  }
}

function workOf(lines: readonly string[]): Sample['work'] {
  const number = (line: string, name: string): number => {
    const words = lines.find((l) => l.startsWith(`${line} `))?.split(' ') ?? [];
    return Number(words[words.indexOf(name) + 1] ?? 0);
  };
  return {
    openLogTrees: number('log_trees', 'open'), finalizedLogTrees: number('log_trees', 'finalized'),
    mergeSecs: number('log_merge', 'secs_since'), orphans: number('orphans', 'orphans'),
    srchLogs: number('srch', 'logs'), srchSorted: number('srch', 'sorted'),
    srchCompacting: number('srch', 'compacting'),
  };
}

function spaceOf(s: NetStatfs): Sample['space'] {
  return {
    metadata: { total: s.totalMetaBlocks * BLOCK_LG_SIZE, free: s.freeMetaBlocks * BLOCK_LG_SIZE },
    data: { total: s.totalDataBlocks * BLOCK_SM_SIZE, free: s.freeDataBlocks * BLOCK_SM_SIZE },
    inodes: s.inodeCount,
  };
}

function waitsOf(text: string): Sample['waits'] {
  const waits = Object.fromEntries(PENDING_KINDS.map((kind) => [kind, { nr: 0, oldestSecs: 0 }])) as
    Sample['waits'];
  for (const { kind, secs } of parsePending(text)) {
    const wait = waits[kind as PendingKind] as Sample['waits'][PendingKind] | undefined;
    if (wait === undefined) continue;
    wait.nr += 1;
    wait.oldestSecs = Math.max(wait.oldestSecs, secs);
  }
  return waits;
}
