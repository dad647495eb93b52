/** A worker thread must not touch the buffers of an HTTP exchange after its job has ended. */
import { once } from 'node:events';
import type { AddressInfo, Socket } from 'node:net';
import { createServer } from 'node:net';
import t from 'tap';
import { HTTP_EXCHANGE } from '../../host/env/http_threads.js';
import { programUrl } from '../../host/env/paths.js';
import { Pipeline } from '../../host/env/pipeline.js';
import { Workers } from '../../host/env/pipeline/workers.js';

const FREED = 0xdb;
/** More than the socket buffers hold, so that a write is pending when the job ends. */
const BODY_BYTES = 32 << 20;
const pipeline = new Pipeline({ workers: new Workers(programUrl('archiver/pool/worker_main.js'),
  { threadsMax: 1, jobBytesMin: 0, startBytes: 0 }) });

const ENDINGS: Record<string, (socket: Socket, controller: AbortController) => unknown> = {
  'an abort': (_, controller) => { controller.abort(); },
  'a timeout': () => undefined,
  'an early reply': (socket) => socket.write('HTTP/1.1 503 Slow Down\r\nContent-Length: 0\r\n\r\n'),
  'an invalid reply': (socket) => socket.write('not HTTP\r\n\r\n'),
};

for (const [name, end] of Object.entries(ENDINGS)) {
  t.test(`an upload sends nothing more after ${name}`, async (t) => {
    const server = createServer().listen(0, '127.0.0.1');
    t.teardown(() => server.close());
    await once(server, 'listening');
    const [body, controller] = [Buffer.alloc(BODY_BYTES), new AbortController()];
    const origin = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
    let socket: Socket | undefined;
    const job = pipeline.run(HTTP_EXCHANGE, { origin, method: 'PUT', path: '/', ca: undefined,
      headers: { 'Content-Length': String(BODY_BYTES) }, timeoutMs: 500,
    }, { input: [body], signal: controller.signal, onProgress: (report) => {
      if (report === 'sent' && socket !== undefined) end(socket, controller);
    } }).catch(() => undefined);
    const [accepted] = [socket] = await once(server, 'connection') as [Socket];
    const closed = new Promise((resolve) => accepted.on('error', resolve).on('close', resolve));
    accepted.write('HTTP/1.1 100 Continue\r\n\r\n');
    await job;
    body.fill(FREED);
    let hasFreed = false;
    accepted.on('data', (bytes: Buffer) => {
      hasFreed ||= bytes.includes(FREED);
      if (hasFreed) accepted.destroy();
    });
    await closed;
    t.notOk(hasFreed);
  });
}
