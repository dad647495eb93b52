/**
 * What every mount reports about dead quorum members, in a simulated cluster without a fence agent.
 */
import t from 'tap';
import type { LocalMounts } from '../../host/env/os/local_mounts.js';
import { hasFailed, memberStates } from '../../host/super/member_states.js';
import { membersView } from '../../host/super/shown_mount.js';
import type { SimMountOptions, SimVolume } from '../lib/simmount.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import type { SimProcess } from '../lib/simworld.js';
import { SimWorld } from '../lib/simworld.js';

class UnfencedWorld extends SimWorld {
  override localMountsOf(p: SimProcess): LocalMounts {
    return { ...super.localMountsOf(p), isLocal: () => false };
  }
}

interface Node {
  mount: SimMount;
  slot: number;
  /** Each slot as `up`, `down` or `?`, with `+` if its previous mount is not fenced. */
  view(): Promise<string>;
}

/** Three members and a plain client. */
async function startCluster(o: SimMountOptions = {}):
Promise<{ world: SimWorld; volume: SimVolume; leader: Node; followers: [Node, Node];
  client: Node; }> {
  const world = new UnfencedWorld(1);
  const volume = await simVolume(world, { slots: 3, metaBytes: 64 * 2 ** 30 });
  const nodes = await world.run(Promise.all([0, 1, 2, 3].map(async (slot): Promise<Node> => {
    const mount = await SimMount.start(world.host(slot + 1), volume,
      { ...o, background: false, slotNr: slot < 3 ? slot : null });
    const members = membersView(mount.process.env.clock, mount.client, mount.client.vol);
    return { mount, slot, view: async () => memberStates(await world.run(members.text()))
      .map((m) => (hasFailed(m) ? 'down' : m.link ?? '?') + (m.unfenced === null ? '' : '+'))
      .join(' ') };
  })));
  const [leader, a, b, client] = nodes.sort((x, y) =>
    Number(y.mount.client.member?.isLeader === true) -
    Number(x.mount.client.member?.isLeader === true)) as [Node, Node, Node, Node];
  return { world, volume, leader, followers: [a, b], client };
}

/** All different views of `nodes`, sampled every 3 s. */
async function viewsDuring(world: SimWorld, secs: number, nodes: Node[]): Promise<string[]> {
  const seen = new Set<string>();
  for (let at = 0; at < secs; at += 3) {
    for (const n of nodes) seen.add(await n.view());
    await world.clock.advance(3000);
  }
  return [...seen].sort();
}

function expected(dead: Node[], others: string): string {
  return [0, 1, 2].map((slot) => dead.some((n) => n.slot === slot) ? 'down' : others).join(' ');
}

t.test('a dead follower is down on every mount, through the leader changes', async (t) => {
  const { world, volume, leader, followers: [dead, follower], client } = await startCluster();
  const alive = [leader, follower, client];
  t.strictSame(await viewsDuring(world, 9, [...alive, dead]), ['up up up']);
  dead.mount.crash();
  await world.clock.advance(5100);
  t.strictSame(await viewsDuring(world, 40, alive), [expected([dead], 'up')], 'after 5 s');
  const term = async (): Promise<string | undefined> => /^term \d+/m.exec(
    (await world.run(Promise.resolve(follower.mount.client.member?.state())))?.text ?? '')?.[0];
  const before = await term();
  const later = await viewsDuring(world, 30, alive);
  t.strictSame([...new Set(later.map((view) => view.replaceAll('?', 'up')))],
    [expected([dead], 'up')]);
  t.not(await term(), before, 'the leader has stopped, because fencing failed');
  // It cannot finish mounting.
  void SimMount.start(world.host(dead.slot + 1), volume, { background: false });
  await world.clock.advance(1000);
  t.equal(await client.view(), expected([dead], 'up').replace('down', 'up+'), 'mounted again');
});

t.test('a dead leader stays down although no successor can start', async (t) => {
  const { world, leader, followers: [follower, survivor], client } = await startCluster();
  leader.mount.crash();
  await world.clock.advance(5100);
  t.strictSame(await viewsDuring(world, 24, [follower, survivor, client]),
    [expected([leader], '?')]);
  follower.mount.crash();
  await world.clock.advance(25_000);
  t.equal(await survivor.view(), expected([leader, follower], '?'), 'pre-votes get no reply');
});

t.test('upstream and older releases are not queried', async (t) => {
  const { leader, followers, client } = await startCluster({ isOld: true });
  for (const n of [leader, ...followers, client]) t.equal(await n.view(), '? ? ?');
});
