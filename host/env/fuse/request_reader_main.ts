/**
 * The thread of a request reader (`request_readers.ts`). For each assignment it makes one
 * non-blocking read(2) of /dev/fuse, and wakes the main thread. It never looks at the request.
 */
import { loadFfi } from '../ffi.js';
import { threadSelf } from '../thread.js';
import type { ReaderState } from './reader_state.js';
import { READER, setPhase } from './reader_state.js';
import { REQUEST_BYTES_MAX } from './slots.js';

function serve(): void {
  const self = threadSelf<never, null, ReaderState>();
  const ffi = loadFfi();
  if (self === null || ffi === null) return;

  const read = ffi.func('long read(int fd, void *buf, size_t len)');
  const { fd, phase, address, result } = self.data;
  setPhase(self.data, READER.IDLE);

  for (;;) {
    const found = Atomics.compareExchange(phase, 0, READER.ASSIGNED, READER.READING);
    if (found !== READER.ASSIGNED) {
      Atomics.wait(phase, 0, found);
      continue;
    }

    const lenBytes = read(fd, address[0], REQUEST_BYTES_MAX);
    result[0] = lenBytes < 0 ? -ffi.errno() : lenBytes;
    setPhase(self.data, READER.DONE);
    self.post(null);
  }
}

serve();
