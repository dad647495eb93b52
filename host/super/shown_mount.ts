/**
 * Connects the control files to a running mount: reads and changes values in the mount, its core
 * and its quorum member's thread.
 */
import { cloneIdOf } from '../disk/clone_id.js';
import type { Clock } from '../env/clock.js';
import { changeOption } from '../mount/options.js';
import { readMetaSuper } from '../disk/super.js';
import { errnoError } from '../observe/errors.js';
import type { Log } from '../observe/log.js';
import type { Pending } from '../observe/pending.js';
import { pendingLine } from '../observe/pending.js';
import type { TriggerName } from '../observe/triggers.js';
import { isMountTrigger, isServerTrigger } from '../observe/triggers.js';
import { withTimeout } from '../util/async.js';
import type { Volume } from './volume.js';
import { MembersView } from './members.js';
import type { MountClient } from './mount_client.js';
import type { ShownMount } from './mount_files.js';
import { offlineWaits } from './offline_pending.js';
import type { VolumeView } from './volume_view.js';

/** Time limit for the quorum member's thread to report its waits. */
const THREAD_LIMIT_MS = 1000;

function armTrigger(client: MountClient, name: TriggerName, on: boolean): void {
  if (isMountTrigger(name)) client.triggers.arm(name, on);
  if (isServerTrigger(name)) client.member?.armTrigger(name, on);
}

/** Whether a trigger is still armed. Firing in one thread disarms it in the other. */
async function isArmed(client: MountClient, name: TriggerName): Promise<boolean> {
  const { triggers, member } = client;
  if (!isServerTrigger(name)) return triggers.isArmed(name);
  const inServer = (await member?.state())?.armed.includes(name) === true;
  if (!isMountTrigger(name)) return inServer;
  const armed = triggers.isArmed(name) && (inServer || member === null);
  if (!armed) armTrigger(client, name, false);
  return armed;
}

/** Our waits and our server's. An unresponsive member thread is reported as a wait too. */
async function pendingText(client: MountClient, clock: Clock): Promise<string> {
  const startMs = clock.monotonicMs();
  const late: Pending = {
    kind: 'member', sinceMs: startMs, text: 'the quorum member thread is not responding',
  };
  const theirs = client.member === null ? ''
    : await withTimeout(clock, THREAD_LIMIT_MS, client.member.view('pending')) ??
      `${pendingLine(late, clock.monotonicMs())}\n`;
  const nowMs = clock.monotonicMs();
  const ours =
    [...client.pending(), ...offlineWaits(client.fs.waiters), ...client.spaceWaits.pending()];
  return ours.map((p) => `${pendingLine(p, nowMs)}\n`).join('') + theirs;
}

async function nextIno(vol: Volume): Promise<number> {
  return (await readMetaSuper(vol.metaDevice, vol.dataDevice, vol.metaSuper)).nextIno;
}

async function skipInos(client: MountClient, vol: Volume, first: number): Promise<void> {
  const count = first - await nextIno(vol);
  if (count > 0) {
    const { ino, nr } = await client.client.allocInodes(count);
    if (ino + nr < first) throw errnoError('EOPNOTSUPP', 'the leader runs an earlier release');
  }

  await client.inos.discardBelow(first);
}

export function membersView(clock: Clock, client: MountClient, vol: Volume): MembersView {
  const members = new MembersView(clock, vol.metaDevice, vol.metaSuper, {
    core: client.core,
    readSuper: () => readMetaSuper(vol.metaDevice, vol.dataDevice, vol.metaSuper),
    leaderConnections: () => client.client.members(),
    lostLeader: () => client.client.lostServer,
    unansweredMs: async () => (await client.member?.state())?.unansweredMs ?? new Map(),
    connection: () => ({
      isConnected: client.client.isConnected,
      fenced: client.member?.isLeader === true ? client.member.fenceVictims : null,
    }),
  });
  client.feed.onSuper = (sb) => {
    members.polled(sb);
    vol.onNextIno?.(sb.nextIno);
  };
  return members;
}

export function shownMount(clock: Clock, client: MountClient, vol: Volume, log: Log,
  view: VolumeView): ShownMount {
  const members = membersView(clock, client, vol);
  const lines = (all: readonly string[]): string => all.map((l) => `${l}\n`).join('');
  return {
    fsid: vol.metaSuper.hdr.fsid, rid: vol.rid, formatVersion: vol.metaSuper.fmtVers,
    cloneId: cloneIdOf(vol.metaSuper), hasSyncLog: vol.metaSuper.syncLog === true,
    dataMajMin: vol.dataDevice.majMin, options: vol.options, log,
    get compactDelayMs() { return client.loops.compactDelayMs; },
    set compactDelayMs(ms) { client.loops.compactDelayMs = ms; },
    setOption(name, text) {
      if (client.isEnding) throw errnoError('ESHUTDOWN', 'the mount is going away');
      const key = changeOption(vol.options, name, text);
      client.optionChanged(key);
      log.info(`option ${name} is now ${text}`);
    },
    setLogLevel(level) {
      log.setLevel(level);
      client.member?.setLogLevel(level);
    },
    counter: (nr) => {
      client.core.addCounts(client.counters);
      const own = client.counters.at(nr);
      if (client.member === null) return own;
      return client.member.counters().then((c) => own + (c[nr] ?? 0));
    },
    nextIno: () => nextIno(vol),
    skipInos: (first) => skipInos(client, vol, first),
    getVolopt: () => client.client.getVolopt(),
    setVolopt: (options) => client.client.setVolopt(options),
    clearVolopt: (options) => client.client.clearVolopt(options),
    dropWeakItems: () => { client.weak.drop(); },
    dropQuotaChecks: () => { client.fs.quotas.dropResults(); },
    lockLines: () => client.locks.describe(),
    isArmed: (name) => isArmed(client, name),
    arm(name, on) {
      if (!isMountTrigger(name) && client.member === null) {
        throw errnoError('EINVAL', `${name}: this mount has no server`);
      }
      armTrigger(client, name, on);
    },
    async serverView(name) {
      if (name === 'pending') return pendingText(client, clock);
      const { connection, messages } = client.client.describe();
      const own = name === 'connections' ? [connection] : name === 'messages' ? messages : [];
      return lines(own) + (await client.member?.view(name) ?? '');
    },
    members: () => members.text(),
    events: () => members.eventsText(),
    volume: () => view.text(),
    unwrittenBytes: () => client.unwrittenBytes,
    leftOver: () => view.leftOver(),
  };
}
