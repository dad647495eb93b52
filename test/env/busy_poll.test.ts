/**
 * When the FUSE thread busy-polls for requests, and when it backs off.
 */
import t from 'tap';
import { POLL_MAX_MS, BusyPoll, SKIP_MAX } from '../../host/env/fuse/busy_poll.js';

/** A clock that moves by a fifth of the longest look each time it is read. */
function world(): { lookout: BusyPoll; looks: () => number; comesAt: (look: number) => void } {
  let nowMs = 0;
  let looks = 0;
  let at = Infinity;
  const lookout = new BusyPoll(() => ++looks >= at, () => (nowMs += POLL_MAX_MS / 5));
  return { lookout, looks: () => looks, comesAt: (look) => { at = looks + look; } };
}

t.test('sees what comes soon', (t) => {
  const { lookout, looks, comesAt } = world();
  for (let i = 0; i < 10; i++) {
    comesAt(3);
    t.equal(lookout.poll(), true);
  }
  t.equal(looks(), 30, 'and no longer than until it has come');
  t.end();
});

t.test('rests more and more often while nothing comes, and less when something has', (t) => {
  const { lookout, looks, comesAt } = world();
  const rests: number[] = [];
  while (rests.length < 12) {
    let rest = -1;
    const before = looks();
    do {
      t.equal(lookout.poll(), false);
      rest += 1;
    } while (looks() === before);
    rests.push(rest);
    t.ok(looks() - before <= 6, 'a look has an end');
  }
  t.strictSame(rests, [0, 0, 1, 3, 7, 15, 31, 63, 127, SKIP_MAX, SKIP_MAX, SKIP_MAX]);
  comesAt(1);
  let occasions = 1;
  while (!lookout.poll()) occasions += 1;
  t.equal(occasions, SKIP_MAX + 1);
  comesAt(Infinity);
  const before = looks();
  t.equal(lookout.poll(), false);
  t.equal(lookout.poll(), false);
  t.ok(looks() - before > 6, 'looks at once, and again after one failure');
  t.end();
});
