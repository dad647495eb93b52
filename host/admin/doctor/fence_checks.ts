/**
 * The check `fencing`: failed hosts that are not fenced yet, with the cause and the way out.
 *
 * Requests exist only on the leader, and only until it steps down. So the check also uses what
 * lasts: the members that are down, and the failed requests of this host's fencing daemon.
 *
 * Invariant: without a quorum no host is reported, because this host may be the partitioned one.
 */
import { isLocalAddr } from '../../env/host_addr.js';
import { ipv4String, parseIpv4 } from '../../env/net.js';
import { controlDirOf } from '../../env/os/rundir.js';
import type { Cluster } from '../cluster_view.js';
import { isMissing } from '../cluster_view.js';
import { openRequests } from '../fencing/requests.js';
import type { FailedRequest } from '../fencing/status.js';
import { readLineTest } from '../fencing/status.js';
import { daemonStatus, hasFenceAgent, recentFailures } from './fence_devices.js';
import type { Check, Facts, Finding, MountFacts } from './finding.js';
import { hostOf, note, problem, warning } from './finding.js';
import { missingLineAdvice, unlistedHosts } from './host_checks.js';

/** A running mount reconnects to a new leader well within this time. */
const RECOVERY_SEC = 10;

interface Cause {
  text: string;
  remedy: string;
}

const mountsOf = (f: Facts, c: Cluster): MountFacts[] =>
  f.mounts.filter(({ mount }) => c.here.some(({ ident }) => ident === mount.ident));

function requestedHosts(f: Facts, c: Cluster): string[] {
  return mountsOf(f, c).flatMap(({ mount: { ident }, files }) => (files === null ? []
    : openRequests(ident, controlDirOf(ident), files).map(({ ipv4Addr }) => ipv4Addr)));
}

/** Those whose mount is still recorded, and has not connected again. */
function failedRequests(f: Facts, c: Cluster): FailedRequest[] {
  const recorded = f.volumes.filter((v) => v.mounts.some((m) => mountsOf(f, c).includes(m)))
    .flatMap((v) => v.recordedRids ?? []);
  const connected = [...(c.mounts ?? []).filter(({ state }) => state === 'connected'),
    ...(c.members ?? []).filter(({ alive }) => alive === true)].map(({ rid }) => rid);

  return recentFailures(f).filter(({ rid }) => recorded.includes(rid) && !connected.includes(rid));
}

/** A mount that is fenced and only waits to be reclaimed needs no confirmation. */
function isFenced(f: Facts, c: Cluster, rid: string | null): boolean {
  return mountsOf(f, c).some(({ files }) => files?.get(`fence/${rid}/fenced`)?.trim() === '1');
}

function lostMembers(f: Facts, c: Cluster): string[] {
  return (c.members ?? []).filter((m) => m.alive === false && isMissing(c, m) &&
    m.state !== 'absent' && m.standing !== 'gone' && !isFenced(f, c, m.rid))
    .map(({ address }) => hostOf(address));
}

function failedHosts(f: Facts, c: Cluster): string[] {
  const isLate = (rid: string): boolean => c.waiting.some(({ kind, secs, text }) =>
    kind === 'recovery' && secs >= RECOVERY_SEC && text.includes(rid));
  const remote = [
    ...lostMembers(f, c),
    ...[...(c.members ?? []).filter((m) => m.unfenced !== null && !isFenced(f, c, m.unfenced)),
      ...(c.mounts ?? []).filter(({ rid, state }) => state === 'recovering' && isLate(rid)),
    ].map(({ address }) => hostOf(address)),
    ...failedRequests(f, c).filter(({ rid }) => !isFenced(f, c, rid)).map(({ addr }) => addr),
  ].filter((host) => !isLocalAddr(parseIpv4(host)));

  return [...new Set([...remote, ...requestedHosts(f, c)])].sort();
}

/** @returns null if this host knows of no obstacle */
function causeOf(f: Facts, c: Cluster, host: string): Cause | null {
  const dir = c.here[0]?.mountPoint ?? '';
  if (c.here.every(({ slot }) => slot === null)) return null;

  if (isLocalAddr(parseIpv4(host))) {
    return { text: 'the mount may run in another container, or on a host with the same address',
      remedy: 'stop the daemon of that mount' };
  }
  if (!hasFenceAgent(f.system)) {
    return { text: 'scoutfs-fenced is not running on this host',
      remedy: 'run systemctl start scoutfs-fenced on every member' };
  }
  if (unlistedHosts(f, dir).map(ipv4String).includes(host)) {
    return { text: `the table of fence devices has no line for ${host}`,
      remedy: missingLineAdvice(dir) };
  }

  const tests = (daemonStatus(f.system)?.lines ?? []).filter(({ addrs }) => addrs.includes(host))
    .flatMap(({ key, where }) => {
      const failure = readLineTest(f.system, key)?.failure ?? null;
      return failure === null ? [] : `${where}: ${failure}`;
    });
  const text = failedRequests(f, c).findLast(({ addr }) => addr === host)?.failure ?? tests[0];
  return text === undefined ? null
    : { text, remedy: 'repair the fence device or its configuration' };
}

/** Any surviving member will do, because the members lead in turn while fencing fails. */
function placeOf(c: Cluster, hosts: readonly string[]): string {
  if (c.here.some(({ slot }) => slot !== null)) return 'this host';

  const survivor = (c.members ?? []).find((m) =>
    m.state !== 'absent' && !isMissing(c, m) && !hosts.includes(hostOf(m.address)));
  return survivor === undefined ? 'a surviving member' : hostOf(survivor.address);
}

function unfenced(f: Facts, c: Cluster): Finding[] {
  const hosts = failedHosts(f, c);
  if (hosts.length === 0 || (c.quorum !== null && c.quorum.up < c.quorum.needed)) return [];

  const causes = hosts.flatMap((host) => causeOf(f, c, host) ?? []);
  const joined = (texts: readonly string[]): string => [...new Set(texts)].join('; ');
  const text = `the cluster waits for the fencing of ${hosts.join(', ')}, so operations can ` +
    `block: ${joined(causes.map((cause) => cause.text)) || 'this host has seen no attempt fail'}`;

  // This host needs --force, which must not extend to the others.
  const remote = hosts.filter((host) => !isLocalAddr(parseIpv4(host)));
  const isLocal = remote.length === 0;
  const remedy = joined(causes.map((cause) => cause.remedy));
  const advice = `${remedy === '' ? 'if this lasts for over a minute,' : `${remedy}; or`} ${isLocal
    ? 'make sure that the mount is dead' : 'disconnect the failed host from power or storage'
  }, and then run on ${placeOf(c, hosts)}: scoutfs fenced --confirm-off ${
    isLocal ? `${hosts.join()} --force` : remote.join()}`;

  const isBlocking = causes.length > 0 || lostMembers(f, c).length > 0 ||
    c.waiting.some(({ kind, secs }) => kind.startsWith('lock') && secs >= RECOVERY_SEC);
  const dirs = c.here.map(({ mountPoint }) => mountPoint);
  return [{ ...(isBlocking ? problem : warning)('unfenced', dirs[0] ?? '', text, advice),
    parties: hosts, mount_points: dirs }];
}

/** One command serves all volumes, so they share a finding. */
function merged(findings: readonly Finding[]): Finding[] {
  const byText = new Map<string, Finding>();
  for (const finding of findings) {
    const key = JSON.stringify([finding.level, finding.text, finding.advice]);
    const first = byText.get(key);
    byText.set(key, first === undefined ? finding
      : { ...first, mount_points: [first, finding].flatMap((one) => one.mount_points ?? []) });
  }
  return [...byText.values()];
}

/** A fence request stays until its mount is reclaimed, which a failed replay prevents. */
function unreclaimed({ mount, files }: MountFacts): Finding[] {
  return [...files ?? []].flatMap(([path, value]) => {
    const rid = /^fence\/(\w+)\/fenced$/.exec(path)?.[1];
    return rid === undefined || value.trim() !== '1' ? [] : [note('unreclaimed', mount.mountPoint,
      `mount ${rid} is fenced, but not reclaimed yet; its locks stay held`,
      'if this persists, scoutfs cluster shows what the leader is waiting for')];
  });
}

export const FENCING_CHECK: Check = {
  name: 'fencing',
  okText: (f) => f.mounts.some((m) => m.mount.quorumSlotNr !== null)
    ? 'no pending fence requests' : '',
  find: (f) => [...merged(f.clusters.flatMap((c) => unfenced(f, c))),
    ...f.mounts.flatMap(unreclaimed)],
};
