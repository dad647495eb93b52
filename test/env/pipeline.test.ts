/** The pipeline's buffers, budget and worker threads. */
import { createHash } from 'node:crypto';
import t from 'tap';
import type { StreamHash } from '../../host/env/pipeline.js';
import { Pipeline, recycle, retain } from '../../host/env/pipeline.js';
import { Workers } from '../../host/env/pipeline/workers.js';
import { strictPipeline } from '../lib/strict_pipeline.js';
import { BLOCK, EXIT, UNTIL_ABORTED } from './pipeline_tasks.js';

const DATA = Buffer.alloc(5000, 'some data');
const SHA256 = createHash('sha256').update(DATA).digest('hex');

const workersOf = (program: string): Workers =>
  new Workers(new URL(program, import.meta.url), { threadsMax: 1, jobBytesMin: 0, startBytes: 0 });
const threaded = strictPipeline(1024, 8192, workersOf('pipeline_tasks.js'));

t.test('a buffer is reused only after every owner has recycled its bytes', async (t) => {
  const { buffers } = strictPipeline(1024, 0);
  const chunk = buffers.take(1000);
  const kept = retain(chunk.subarray(5, 6));
  recycle(chunk.subarray(0, 300));
  recycle(chunk.subarray(300));
  t.not(buffers.take(1000).buffer, chunk.buffer);
  recycle(kept);
  t.throws(() => { recycle(kept); }, /recycles a chunk once/);
  t.equal(buffers.take(1000).buffer, chunk.buffer);
});

t.test('stuck copies keep to the budget, and leave read-ahead for a reader', async (t) => {
  const pipeline = new Pipeline({ budgetBytes: 30 });
  const streams: AsyncGenerator<number>[] = [];
  const itemsAhead = async (urgent: boolean): Promise<number> => {
    let started = 0;
    streams.push(pipeline.ahead(Array(99).keys(), { depth: 8, itemBytes: 1, urgent },
      async () => started++));
    await streams.at(-1)?.next();
    return started - 1;
  };
  let total = 0;
  for (let i = 0; i < 50; i++) total += await itemsAhead(false);
  t.ok(total > 10 && total <= 20, `${total} items ahead`);
  t.equal(await itemsAhead(true), 7);
  for (const stream of streams) await stream.return(0);
  t.equal(pipeline.budget.reservedBytes, 0);
});

t.test('results precede an error of the source', async (t) => {
  function* source(): Generator<number> {
    yield 1;
    throw new Error('truncated');
  }
  const results = new Pipeline().ahead(source(), { depth: 8 }, async (item) => item);
  t.equal((await results.next()).value, 1);
  await t.rejects(results.next(), /truncated/);
});

t.test('buffers, progress, cancellation and errors cross the thread boundary', async (t) => {
  const [abort, output] = [new AbortController(), Buffer.from('<....>')];
  await t.rejects(threaded.run(UNTIL_ABORTED, null,
    { output: [output.subarray(1, 5)], signal: abort.signal, onProgress: () => { abort.abort(); } }),
  { code: 'ABORTED', errno: 'EINTR', message: 'as requested' });
  t.equal(String(output), '<work>');
});

t.test('an urgent job overtakes a backlog', async (t) => {
  const [gate, order] = [new Int32Array(new SharedArrayBuffer(4)), [] as number[]];
  const jobs = Array.from({ length: 10 }, (_, nr) =>
    threaded.run(BLOCK, gate, { urgent: nr === 9 }).then(() => order.push(nr)));
  Atomics.store(gate, 0, 1);
  Atomics.notify(gate, 0);
  await Promise.all(jobs);
  t.ok(order.indexOf(9) <= 1, order.join());
});

t.test('a GMAC check accepts the same bytes in any chunks, and no others', async (t) => {
  const digestOf = <D>(hash: StreamHash<D>, data: Buffer, chunkBytes: number): Promise<D> => {
    for (let at = 0; at <= data.length; at += chunkBytes) hash.update(data.subarray(at, at + chunkBytes));
    return hash.digest();
  };
  const others = [DATA.subarray(1), Buffer.concat([DATA, Buffer.alloc(1)]),
    ...[0, 2500, 4999].map((at) => Buffer.from(DATA).fill('!', at, at + 1))];

  for (const pipeline of [new Pipeline(), threaded]) {
    const { sha256, gmacCheck } = await digestOf(pipeline.uploadHash(DATA.length), DATA, 333);
    t.equal(sha256, SHA256);
    for (const chunkBytes of [7, 1024, 5000]) t.ok(await digestOf(gmacCheck(), DATA, chunkBytes));
    for (const other of others) t.notOk(await digestOf(gmacCheck(), other, 333));
  }
});

t.test('a thread that dies gives no wrong digest, and is replaced', async (t) => {
  const hash = threaded.hash(DATA.length);
  hash.update(DATA.subarray(0, 2000));
  await t.rejects(threaded.run(EXIT, null, {}), { code: 'WORKER_FAILED' });
  hash.update(DATA.subarray(2000));
  await hash.ready();
  await t.rejects(hash.digest(), { code: 'WORKER_FAILED' });
  t.equal(await threaded.sha256([DATA]), SHA256);
  t.equal(threaded.budget.reservedBytes, 0);
});

t.test('if no thread can start, the event loop does the work', async (t) => {
  const [workers, warnings] = [workersOf('uninstalled.js'), [] as string[]];
  workers.warn = (message) => warnings.push(message);
  const pipeline = strictPipeline(1024, 8192, workers);
  const hash = pipeline.hash(DATA.length);
  for (const chunk of [DATA.subarray(0, 2000), DATA.subarray(2000)]) hash.update(chunk);
  t.equal(await hash.digest(), SHA256);
  t.equal(await pipeline.sha256([DATA]), SHA256);
  t.match(warnings, { length: 1, 0: /^cannot start a worker thread/ });
});
