/**
 * A dead quorum member as the leader, a follower and a plain client report it. Each command is
 * given one mount point, so it sees only what a separate host would see.
 */
import { isDeepStrictEqual } from 'node:util';
import t from 'tap';
import type { Test } from 'tap';
import type { Cluster } from '../../host/admin/cluster_view.js';
import type { CheckedFinding } from '../../host/admin/doctor/examine.js';
import type { ClusterNode } from '../lib/clustermounts.js';
import { ClusterMounts } from '../lib/clustermounts.js';
import { skipWithoutFuse } from '../lib/mounted.js';
import { until } from '../lib/until.js';

const TIMEOUT_MS = 300_000;

async function view(n: ClusterNode): Promise<Cluster> {
  const { clusters: [c] } = JSON.parse(await n.must('cluster', '--json', n.mnt)) as
    { clusters: [Cluster] };
  return c;
}

async function memberFindings(n: ClusterNode): Promise<string[]> {
  const { findings } = JSON.parse((await n.scoutfs('doctor', '--json', n.mnt)).out) as
    { findings: CheckedFinding[] };
  return findings.filter((f) => f.check === 'members').map((f) => `${f.level}: ${f.text}`);
}

function metrics(n: ClusterNode): Record<string, Record<string, number> | number> {
  return JSON.parse(n.show('debug', 'metrics')) as ReturnType<typeof metrics>;
}

/** Retries, because a reading is incomplete if the device or the leader responds slowly. */
async function becomes(tt: Test, read: () => unknown, wanted: unknown, what: string):
Promise<void> {
  let found: unknown;
  await until(async () => isDeepStrictEqual(found = await read(), wanted), what)
    .catch(() => undefined);
  tt.strictSame(found, wanted, what);
}

const FENCED = 'warning: this member is down: it was fenced, or has never reached the leader';
const NO_SPARE =
  'warning: 2 of 3 members are up and 2 are needed: one more failure blocks the cluster';

async function allReport(tt: Test, cluster: ClusterMounts, victim: ClusterNode): Promise<void> {
  for (const n of cluster.nodes.filter((o) => o !== victim)) {
    const role = n.slot === null ? 'client' : n.isLeader ? 'leader' : 'follower';
    await becomes(tt,
      () => ['members', 'spare_members'].map((name) => metrics(n)[`scoutfs_quorum_${name}`]),
      [{ up: 2, down: 1, unmounted: 0 }, 0], `metrics on the ${role}`);
    await becomes(tt, () => memberFindings(n), [FENCED, NO_SPARE], `doctor on the ${role}`);
    await becomes(tt, async () => {
      const c = await view(n);
      return [c.members?.[victim.nr]?.alive, c.quorum];
    }, [false, { slots: 3, up: 2, needed: 2 }], `cluster on the ${role}`);
  }
}

void t.test('a member dies and rejoins', { skip: skipWithoutFuse(), timeout: TIMEOUT_MS },
  async (tt) => {
    const cluster = await ClusterMounts.make('health',
      { members: 3, clients: 1, options: 'core_memory_mb=64' });
    tt.teardown(() => cluster.end());
    const [first, client] = [cluster.node(0), cluster.node(3)];
    const mounting = first.start(first.mountArgs());
    await until(() => /^waiting for a quorum: 1 of 3 .* needs 2; mount slot 1 .* or slot 2 /m
      .test(mounting.err), 'mount explains its wait');
    await cluster.mountAll();
    tt.equal(await mounting.ended, 0);

    const victim = await cluster.newLeader();
    const { nr, rid } = victim;
    await until(() => cluster.nodes.every((n) =>
      n.show('debug', 'members').split('standing joined link up').length === 4), 'all have joined');
    cluster.setHeartbeatTimeout(2000);
    await victim.kill();
    const leader = await cluster.newLeader(victim);
    cluster.setHeartbeatTimeout();
    await allReport(tt, cluster, victim);
    for (const n of [leader, client]) {
      await becomes(tt, async () => (await view(n)).events.find((e) => e.rid === rid)?.kind,
        'fenced', 'the event');
    }

    await victim.mount();
    await becomes(tt, async () => {
      const { members, events } = await view(client);
      const { state, rid, alive } = members?.[nr] ?? {};
      return [state, rid, alive, events[0]?.text, events.find((e) => e.kind === 'elected')?.slot];
    }, ['begun', victim.rid, true, `slot ${nr} at ${victim.host.addr} joined`, leader.slot],
    'the slot shows its new mount');
    await becomes(tt, () => memberFindings(client),
      ['ok: 3 of 3 members are up and 2 are needed: quorum survives one failure'], 'doctor');

    for (const n of [leader, client]) {
      await becomes(tt, async () => {
        const { devices: [df] } = JSON.parse(await n.must('df', '--json', '-p', n.mnt)) as
          { devices: [{ free: number; blockBytes: number }] };
        const m = metrics(n) as Record<string, Record<string, number>>;
        const usable = (m['scoutfs_volume_free_bytes']?.['metadata'] ?? 0) -
          (m['scoutfs_volume_reserved_bytes']?.['metadata'] ?? 0);
        // Commits between the two readings move a few blocks; the reserve is gigabytes.
        return Math.abs(usable - df.free * df.blockBytes) < 64 << 20;
      }, true, 'the metrics agree with df');
    }

    // It is a follower now, which is fenced only after 20 s. mount/member_links has the timing.
    const follower = victim.rid;
    await victim.kill();
    await until(() => new RegExp(`rid ${follower} .* (link down|standing gone)`)
      .test(client.show('debug', 'members')), 'a plain client notices');
    await becomes(tt, async () => (await memberFindings(client)).at(-1), NO_SPARE, 'doctor');
  });
