/** Hung directory targets leave threads for the volume and for the other targets. */
import * as fs from 'node:fs';
import { setImmediate as nextTurn } from 'node:timers/promises';
import t from 'tap';
import type { TargetIo } from '../../host/env/archive_io.js';
import { realTargetIo } from '../../host/env/archive_io.js';
import { localDirectoryIo } from '../../host/env/os/directory_io.js';
import { DirectoryThreads } from '../../host/env/os/directory_threads.js';
import { outcome, targetOf } from './conformance.js';

/** Opens a target for each root, and makes 20 calls to each. @returns how many have started */
async function blockedThreads(poolSize: number, roots: string[]) {
  let blocked = 0;
  const stat = () => new Promise<never>(() => { blocked++; });
  const io: TargetIo = { ...realTargetIo, threads: new DirectoryThreads(poolSize),
    directoryAt: () => localDirectoryIo({ ...realTargetIo, files: { ...fs.promises, stat } }) };

  for (const root of roots) {
    const target = targetOf(`{folder: ${root}}`, { io });
    for (let nr = 0; nr < 20; nr++) void outcome(target.stat('x'));
  }

  await nextTurn();
  return blocked;
}

t.equal(await blockedThreads(4, ['/a', '/a']), 2, 'the agent and its monitor share one limit');
t.equal(await blockedThreads(16, ['/a', '/b', '/a', '/b']), 12, 'two hung targets leave 4 threads');
