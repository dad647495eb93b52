/** The order in which request readers deliver. The test takes the part of their threads. */
import t from 'tap';
import { READER, newReaderState, setPhase } from '../../host/env/fuse/reader_state.js';
import { RequestReaders } from '../../host/env/fuse/request_readers.js';
import type { Slot } from '../../host/env/fuse/slots.js';
import { REQUEST_OFF, SlotPool } from '../../host/env/fuse/slots.js';
import { OP } from '../../host/fuse/protocol.js';
import { ERRNO } from '../../host/observe/errors.js';
import { requestBytes } from './simdevice.js';

const large = (unique: number, ino = 2) =>
  requestBytes(OP.WRITE, unique, ino, new Uint8Array(1 << 20));
const small = (opcode: number, unique: number) =>
  requestBytes(opcode, unique, 2, new Uint8Array(8));

function scene() {
  const slots = new SlotPool(8);
  const addressed: Slot[] = [];
  const events: (number | string)[] = [];
  const kernel = { isReadable: true };

  const fakeThread = () => {
    const state = newReaderState(-1);
    const on = { message: (_: null): void => undefined, end: (_: null): void => undefined };
    setPhase(state, READER.IDLE);
    return {
      state, on,
      thread: {
        post: () => undefined,
        onMessage: (fn: typeof on.message) => { on.message = fn; },
        onEnd: (fn: typeof on.end) => { on.end = fn; },
        terminate: () => Promise.resolve(),
      },
      read: (request: Uint8Array, wakes = true) => {
        addressed[Number(state.address[0])]?.request.set(request);
        state.result[0] = request.length;
        setPhase(state, READER.DONE);
        if (wakes) on.message(null);
      },
    };
  };
  const threads = [fakeThread(), fakeThread(), fakeThread()] as const;

  const readers = new RequestReaders(threads, {
    slots,
    addressOf: (slot) => BigInt(addressed.push(slot) - 1),
    isReadable: () => kernel.isReadable,
    deliver: (slot, result) => {
      events.push(result < 0 ? result : slot.view.getUint32(REQUEST_OFF + 8, true));
    },
    resume: () => { events.push('resume'); },
  });

  const note = (times: number, request: (i: number) => Uint8Array) => {
    const slot = slots.take();
    for (let i = 0; i < times; i++) {
      slot.request.set(request(i));
      readers.note(slot, request(i).length);
    }
    slot.unhold();
  };
  return { readers, threads, events, kernel, note };
}

/** All three readers are assigned, and the kernel has no further request. */
function busyScene() {
  const s = scene();
  s.note(8, (i) => large(0, 2 + i % 2));
  while (s.readers.assign());
  s.kernel.isReadable = false;
  return s;
}

t.test('readers work only while several files get large writes', (t) => {
  const { readers, note } = scene();
  note(20, () => large(0));
  t.notOk(readers.assign(), 'one file');
  note(20, (i) => large(0, 2 + i % 2));
  t.ok(readers.assign(), 'two files');
  note(32, () => small(OP.LOOKUP, 0));
  t.notOk(readers.assign(), 'small requests');
  t.end();
});

t.test('no INTERRUPT overtakes its request, and no call a RELEASE', (t) => {
  const { threads, events, kernel } = busyScene();
  kernel.isReadable = true;
  threads[0].read(small(OP.INTERRUPT, 13));
  threads[1].read(small(OP.SETLKW, 12));
  t.strictSame(events, []);

  kernel.isReadable = false;
  threads[2].read(small(OP.RELEASE, 10));
  t.strictSame(events, [10, 12, 13, 'resume']);
  t.end();
});

t.test('a large write waits for no other reader', (t) => {
  const { threads, events } = busyScene();
  threads[1].read(large(12));
  t.strictSame(events, [12]);
  t.end();
});

t.test('catching up delivers what was read, and revokes the other assignments', (t) => {
  const { readers, threads, events } = busyScene();
  threads[2].read(small(OP.FORGET, 10), false);
  readers.finish();
  threads[2].on.message(null);
  t.strictSame(events, [-ERRNO.EAGAIN, -ERRNO.EAGAIN, 10, 'resume']);
  t.ok(threads.every(({ state }) => state.phase[0] === READER.IDLE));
  t.end();
});

t.test('a thread that dies in its read is an error, not a hang', (t) => {
  const { threads, events } = busyScene();
  setPhase(threads[0].state, READER.READING);
  threads[0].on.end(null);
  t.strictSame(events, [-ERRNO.EIO, -ERRNO.EAGAIN, -ERRNO.EAGAIN, 'resume']);
  t.end();
});
