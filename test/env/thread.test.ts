/**
 * Threads that load their module before their start data is known: they receive it once, and an
 * unused thread does not keep the process alive.
 */
import { spawnSync } from 'node:child_process';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { pathToFileURL } from 'node:url';
import t from 'tap';
import { prepareThread, startThread } from '../../host/env/thread.js';
import { tempDir } from '../lib/shared.js';

const { dir, remove } = tempDir('thread');
t.teardown(remove);
const THREADS = new URL('../../host/env/thread.js', import.meta.url).href;
const module = pathToFileURL(join(dir, 'echo.mjs'));
writeFileSync(module, `
  import { threadId } from 'node:worker_threads';
  import { threadSelf } from ${JSON.stringify(THREADS)};
  const self = threadSelf();
  self.post({ threadId, data: self.data });
  self.close();
`);

interface Reply {
  threadId: number;
  data: unknown;
}

function replyTo(data: unknown): Promise<Reply> {
  return new Promise((resolve, reject) => {
    const thread = startThread<never, Reply>(module, data);
    thread.onMessage(resolve);
    thread.onEnd((e) => { reject(e ?? new Error('ended')); });
  });
}

t.test('the next start uses the prestarted thread, with its own data', async (tt) => {
  prepareThread(module);
  const memory = new Int32Array(new SharedArrayBuffer(4));
  const [first, second] = await Promise.all([replyTo({ memory }), replyTo('second')]);
  tt.strictSame([first.data, second.data], [{ memory }, 'second']);
  tt.ok(first.threadId < second.threadId, 'the thread that was there before');
});

t.test('an unused prestarted thread exits with the process', (tt) => {
  const program = join(dir, 'program.mjs');
  writeFileSync(program, `
    import { prepareThread } from ${JSON.stringify(THREADS)};
    prepareThread(new URL(${JSON.stringify(module.href)}));
    setTimeout(() => {}, 300);
  `);
  const { status, signal } = spawnSync(process.execPath, [program], { timeout: 60_000 });
  tt.strictSame([status, signal], [0, null]);
  tt.end();
});
