/**
 * A failover after each commit of a reclaim. The mount is fenced off the devices, but can still
 * reach the next leader, and would take a successful commit or get as proof that its commit is
 * durable. Spec: server.md 8.3.
 */
import t from 'tap';
import { realClock } from '../../host/env/clock.js';
import { ERRNO } from '../../host/observe/errors.js';
import { SUPER_OFFSET } from '../cluster/journal.js';
import {
  ADDR, FakeClient, copyVolume, damage, errnoOf, isMounted, makeVolume, mount, partsOf, startServer,
} from '../lib/server.js';
import type { TestServer, Volume } from '../lib/server.js';
import { TestLog } from '../lib/sync_log.js';

const RID = 5n;

async function fence({ fences }: TestServer): Promise<void> {
  fences.create(RID, ADDR, 'client_reconnect');
  fences.setFenced(RID);
  while (fences.has(RID)) await realClock.sleep(5);
}

/** The first move of extents exhausts its budget, as it does for a fragmented tree. */
function interruptFirstMove(s: TestServer): void {
  const { core } = s.deps;
  const { x } = core;
  Object.assign(core, { x: { ...x, ext_moved: () => 0, ext_move: () => {
    Object.assign(core, { x });
    return -ERRNO.EINPROGRESS;
  } } });
}

for (const kind of ['plain', 'fragmented', 'sync log']) {
  t.test(kind, async (t) => {
    const v = await makeVolume({ syncLog: kind === 'sync log' });
    const s = await startServer(v);
    const client = new FakeClient(v, RID);
    await mount(s, RID);
    await client.get(s);
    if (kind === 'sync log') {
      (await TestLog.open(v.meta, RID)).append([(e, at) => e.putInodeCount(at, 0n)]);
    }
    if (kind === 'fragmented') interruptFirstMove(s);
    await client.item(5000, new Uint8Array(8));
    const commit = await client.prepare();

    const images: Volume[] = [];
    const write = v.meta.write.bind(v.meta);
    v.meta.write = async (offset, bytes) => {
      await write(offset, bytes);
      if (offset !== SUPER_OFFSET) return;
      v.meta.flushSync();
      images.push(copyVolume(v));
    };
    const [, late] = await Promise.all([fence(s), errnoOf(partsOf(s).trees.commit(RID, commit))]);
    v.meta.write = write;
    t.equal(late, 'ENOLINK', 'the first leader refuses the commit');
    await s.server.stop();

    t.ok(images.length > 0, 'the reclaim has committed');
    let recorded = 0;
    for (const image of images) {
      // The greeting of any other mount is refused.
      if (!await isMounted(image, RID)) continue;
      recorded += 1;
      t.strictSame(await damage(image), []);
      for (const request of ['commit', 'get'] as const) {
        const copy = copyVolume(image);
        const next = await startServer(copy);
        const errno = await errnoOf(partsOf(next).trees[request](RID, commit));
        t.equal(errno, 'ENOLINK', `the next leader refuses the ${request}`);
        while (errno === 'ENOLINK' && !next.fences.has(RID)) await realClock.sleep(5);
        if (request === 'commit') await fence(next);
        await next.server.stop();
        t.strictSame(await damage(copy), []);
      }
    }
    t.equal(recorded, kind === 'plain' ? 0 : 1);
  });
}
