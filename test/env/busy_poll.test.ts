/**
 * When the FUSE thread busy-polls for requests, and when it backs off.
 */
import t from 'tap';
import { POLL_MAX_MS, BusyPoll, SKIP_MAX } from '../../host/env/os/busy_poll.js';

/** A clock that moves by a fifth of the longest poll each time it is read. */
function world(): { poller: BusyPoll; polls: () => number; comesAt: (poll: number) => void } {
  let nowMs = 0;
  let polls = 0;
  let at = Infinity;
  const poller = new BusyPoll(() => ++polls >= at, () => (nowMs += POLL_MAX_MS / 5));
  return { poller, polls: () => polls, comesAt: (poll) => { at = polls + poll; } };
}

t.test('polling detects a request that arrives soon', (t) => {
  const { poller, polls, comesAt } = world();
  for (let i = 0; i < 10; i++) {
    comesAt(3);
    t.equal(poller.poll(), true);
  }
  t.equal(polls(), 30, 'and stops when it arrives');
  t.end();
});

t.test('polling backs off while idle, and resumes after a hit', (t) => {
  const { poller, polls, comesAt } = world();
  const rests: number[] = [];
  while (rests.length < 12) {
    let rest = -1;
    const before = polls();
    do {
      t.equal(poller.poll(), false);
      rest += 1;
    } while (polls() === before);
    rests.push(rest);
    t.ok(polls() - before <= 6, 'a poll is bounded');
  }
  t.strictSame(rests, [0, 0, 1, 3, 7, 15, 31, 63, 127, SKIP_MAX, SKIP_MAX, SKIP_MAX]);
  comesAt(1);
  let occasions = 1;
  while (!poller.poll()) occasions += 1;
  t.equal(occasions, SKIP_MAX + 1);
  comesAt(Infinity);
  const before = polls();
  t.equal(poller.poll(), false);
  t.equal(poller.poll(), false);
  t.ok(polls() - before > 6, 'polls at once, and again after one failure');
  t.end();
});
