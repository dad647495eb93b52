/**
 * A writer that waits for space holds the kernel's lock of its file, and a process that removes
 * or renames that file then holds the lock of the directory. Neither may stop the agent.
 */
import { execFile } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import t from 'tap';
import { ClusterMounts } from '../../lib/clustermounts.js';
import { skipWithoutFuse } from '../../lib/mounted.js';
import { until } from '../../lib/until.js';
import { promised, spaceWaiters } from './space_waits.js';

const MIB = 1 << 20;
const TIMEOUT_MS = 600_000;
t.setTimeout(TIMEOUT_MS);
const run = promisify(execFile);

void t.test('rm of a file whose writer waits does not fail the other writers',
  { skip: skipWithoutFuse(), timeout: TIMEOUT_MS }, async (tt) => {
    const cluster = await ClusterMounts.make('space-rm', { members: 1, dataBytes: 64 * MIB });
    const node = cluster.node(0);
    await node.mount();
    const [policy, source] = [join(cluster.dir, 'policy'), join(cluster.dir, 'source')];
    fs.writeFileSync(policy, `targets: {near: {folder: ${join(cluster.dir, 'near')}}}\n`);
    await cluster.must('archive', 'init', '-p', node.mnt, policy);
    const agent = node.start(['archive', 'run', '-p', node.mnt]);
    tt.teardown(async () => {
      agent.child.kill('SIGKILL');
      await cluster.end();
    });
    const data = randomBytes(12 * MIB);
    fs.writeFileSync(source, data);
    const write = (name: string): Promise<unknown> =>
      run('dd', [`if=${source}`, `of=${join(node.mnt, name)}`, 'bs=64K']);
    const areWaiting = (writers: number): boolean => spaceWaiters(node) === writers;
    await promised(node);
    fs.mkdirSync(join(node.mnt, 'd'));
    for (const name of ['d/a', 'd/b', 'd/c', 'd/e']) await write(name);

    // The promise of a paused agent stays valid for 20 s at least.
    agent.child.kill('SIGSTOP');
    let [nr, junk] = [0, Promise.resolve<unknown>(null)];
    while (!areWaiting(1)) {
      let isWritten = false;
      junk = write(`junk${++nr}`).finally(() => { isWritten = true; });
      await until(() => isWritten || areWaiting(1), 'a write or a wait');
    }
    const wanted = write('d/wanted');
    await until(() => areWaiting(2), 'the second wait');
    const removed = run('rm', [join(node.mnt, `junk${nr}`)]);
    await until(() =>
      / D /.test(fs.readFileSync(`/proc/${removed.child.pid}/stat`, 'utf8')), 'rm to block');
    agent.child.kill('SIGCONT');
    const outcomes = await Promise.allSettled([junk, wanted, removed]);
    tt.strictSame(outcomes.filter(({ status }) => status === 'rejected'), []);
    tt.ok((await fs.promises.readFile(join(node.mnt, 'd/wanted'))).equals(data));
    agent.child.kill('SIGTERM');
    tt.equal(await agent.ended, 0, agent.err);
  });
