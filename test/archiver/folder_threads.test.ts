/** Hung directory targets leave threads for the volume and for the other targets. */
import * as fs from 'node:fs';
import { setImmediate as nextTurn } from 'node:timers/promises';
import t from 'tap';
import type { TargetIo } from '../../host/env/archive_io.js';
import { realTargetIo } from '../../host/env/archive_io.js';
import { localDirectoryIo } from '../../host/env/os/directory_io.js';
import { DirectoryThreads } from '../../host/env/os/directory_threads.js';
import { outcome, targetOf } from './conformance.js';

/** Each entry of `blocked` ends one call. `load` opens targets, and makes 20 calls to each. */
function hungPool(size: number) {
  const blocked: (() => void)[] = [];
  const stat = () => new Promise<never>((_, reject) => {
    blocked.push(() => { reject(new Error('late')); });
  });
  const io: TargetIo = { ...realTargetIo, threads: new DirectoryThreads(size),
    directoryAt: () => localDirectoryIo({ ...realTargetIo, files: { ...fs.promises, stat } }) };

  const load = async (...roots: string[]) => {
    for (const target of roots.map((root) => targetOf(`{folder: ${root}}`, { io }))) {
      for (let nr = 0; nr < 20; nr++) void outcome(target.stat('x'));
    }
    await nextTurn();
  };
  return { blocked, load };
}

t.test('a target that the agent and its monitor have opened takes half', async (t) => {
  const { blocked, load } = hungPool(4);
  await load('/a', '/a');
  t.equal(blocked.length, 2);
});

t.test('six targets leave a quarter', async (t) => {
  const { blocked, load } = hungPool(16);
  await load('/a', '/b', '/c', '/d', '/e', '/f');
  t.equal(blocked.length, 12);
});

t.test('a busy target gives up threads for a new one', async (t) => {
  const { blocked, load } = hungPool(16);
  await load('/a');
  await load('/b');

  for (const end of blocked.splice(0)) end();
  await nextTurn();
  t.equal(blocked.length, 12);
});
