/** The lint rule that keeps release and deletion in `host/archiver/reclaim`. It needs the types. */
import { join } from 'node:path';
import t from 'tap';
import { ESLint } from 'eslint';
import { repoDir } from '../lib/shared.js';

const CODE = `import { deleteObject } from '../store/objects.js';
import type { PooledTarget } from '../pool/target_pool.js';
import type { InodeBatch } from '../volume/inode_batch.js';
import type { Inode } from '../volume/volume.js';
export async function f(file: Inode | null, batch: InodeBatch, target: PooledTarget) {
  await file?.release(0, 4096, 1n);
  await batch.release({ ino: 1n, dataVersion: 1n });
  await target.io.delete('key');
  await deleteObject(target, 'key');
  new Map().delete('key');
}
`;

async function linesHit(path: string): Promise<number[]> {
  const results =
    await new ESLint({ cwd: repoDir }).lintText(CODE, { filePath: join(repoDir, path) });
  return results.flatMap((r) => r.messages).filter((m) => m.ruleId === 'scoutfs/destruction')
    .map((m) => m.line);
}

t.strictSame(await linesHit('host/archiver/keeper/heal.ts'), [1, 6, 7, 8]);
t.strictSame(await linesHit('host/archiver/reclaim/sweep.ts'), []);
