/**
 * Mounts that reply promptly, that are legitimately slow, and that never reply.
 */
import t from 'tap';
import { Liveness } from '../../host/server/liveness.js';
import { SimClock } from '../lib/simclock.js';

const PATIENCE_MS = 10_000;
const RID = 7n;

class World {
  readonly clock = new SimClock();
  readonly actions: string[] = [];
  readonly away = new Set<bigint>();
  /** Whether probes are answered. */
  alive = true;
  readonly liveness: Liveness = new Liveness({
    clock: this.clock, patienceMs: PATIENCE_MS,
    isConnected: (rid) => !this.away.has(rid),
    probe: (rid) => {
      this.actions.push(`probe ${rid}`);
      const q = this.liveness.sent(rid, true);
      if (this.alive) this.liveness.replied(q);
    },
    disconnect: (rid) => {
      this.actions.push(`give up ${rid}`);
      this.away.add(rid);
    },
  });

  back(rid: bigint): void {
    this.away.delete(rid);
    this.liveness.connected(rid);
  }
}

t.test('a timely reply keeps the connection', async (t) => {
  const w = new World();
  const q = w.liveness.sent(RID, true);
  await w.clock.advance(PATIENCE_MS - 1);
  w.liveness.replied(q);
  await w.clock.advance(10 * PATIENCE_MS);
  t.strictSame(w.actions, []);
});

t.test('no reply: the socket is closed, and the next one gets the same timeout', async (t) => {
  const w = new World();
  w.liveness.sent(RID, true);
  w.liveness.replied(w.liveness.sent(8n, true));
  await w.clock.advance(PATIENCE_MS - 1);
  t.strictSame(w.actions, []);
  await w.clock.advance(PATIENCE_MS / 4 + 1);
  t.strictSame(w.actions, [`give up ${RID}`]);
  await w.clock.advance(5 * PATIENCE_MS);
  t.strictSame(w.actions, [`give up ${RID}`], 'without a socket there is nothing to close');
  w.back(RID);
  await w.clock.advance(PATIENCE_MS - 1);
  t.strictSame(w.actions.length, 1);
  await w.clock.advance(PATIENCE_MS / 4 + 1);
  t.strictSame(w.actions, [`give up ${RID}`, `give up ${RID}`]);
});

t.test('a slow request keeps the connection while probes get replies', async (t) => {
  const w = new World();
  const q = w.liveness.sent(RID, false);
  await w.clock.advance(5 * PATIENCE_MS);
  t.ok(w.actions.length >= 10, 'it is asked again and again');
  t.strictSame([...new Set(w.actions)], [`probe ${RID}`]);
  w.alive = false;
  w.actions.length = 0;
  await w.clock.advance(2 * PATIENCE_MS);
  t.strictSame(w.actions, [`probe ${RID}`, `give up ${RID}`], 'one open probe is enough');
  w.back(RID);
  w.liveness.replied(q);
  w.liveness.stop();
  w.liveness.sent(RID, true);
  await w.clock.advance(5 * PATIENCE_MS);
  t.equal(w.actions.length, 2, 'a stopped server sends no probes');
});
