/**
 * The last step of `adopt --roll-forward`. A file that had no copy when it was dumped has no data
 * after `load-metadata --offline`. It gets its last archived version, as it would in a rebuild.
 *
 * Invariant: a file is replaced only while it has neither an online block nor a record of its data.
 */
import { inBatches, mapAhead } from '../../util/async.js';
import { describeOpen } from '../catalogue/describe.js';
import type { InodeLine } from '../catalogue/line.js';
import { Report } from '../restore/report.js';
import { syncTree } from '../restore/sync_tree.js';
import { START } from '../state/cursor.js';
import { readRecords, recordFor } from '../state/record.js';
import { InodeBatch } from '../volume/inode_batch.js';
import { isStatePath } from '../volume/state_paths.js';
import type { Inode, Volume } from '../volume/volume.js';
import type { Suspect } from './reused_blocks.js';
import { stepsFor } from './reused_blocks.js';
import type { AdoptedTree } from './roll_forward.js';

/** Files that share one search of the catalogue. */
const BATCH_FILES = 50_000;
const REASON = "the dump's version had no copy; it now has its last archived version";

interface Lost {
  own: InodeLine;
  paths: Buffer[];
}

async function lacksData(file: Inode): Promise<boolean> {
  if (file.posix.type !== 'file') return false;
  const stat = await file.stat();
  return stat.offlineBlocks > 0 && stat.onlineBlocks === 0 &&
    recordFor(await readRecords(file), stat) === null;
}

async function lostFile(volume: Volume, ino: bigint): Promise<Lost | null> {
  await using file = await volume.open(ino);
  if (file === null || !await lacksData(file)) return null;
  const own = (await describeOpen(volume, file))?.inode;
  const paths = (await volume.paths(ino)).filter((path) => !isStatePath(path));
  return own === undefined || paths.length === 0 ? null : { own, paths };
}

async function* lostFiles({ pins: { ctx } }: AdoptedTree): AsyncGenerator<Lost> {
  const [{ clock, state, volume }, batch] = [ctx, new InodeBatch(ctx)];
  const positions = volume.inodes(START, await state.settle(clock));
  const found = mapAhead(positions, batch.parallel,
    ({ ino }) => batch.singleIf(ino, lacksData, () => lostFile(volume, ino)));
  for await (const lost of found) if (lost !== null) yield lost;
}

/** Files without any archived version stay as they are. @returns the number of problems */
export async function restoreLastArchived(tree: AdoptedTree, onSuspect: (suspect: Suspect) => void):
Promise<number> {
  const { recovery, root, holdings, pins, pins: { ctx: { volume } } } = tree;
  const report = new Report(recovery.err);
  const position = recovery.history.parts.at(-1)?.position ?? 0;
  for await (const files of inBatches(lostFiles(tree), BATCH_FILES)) {
    const replaced = new Set<number>();
    await syncTree(recovery, {
      top: root, holdings, report, data: pins, overwrite: 'always', isReplica: true,
      steps: () => files.flatMap((file) =>
        [...stepsFor({ ...file, later: { inode: file.own } }, position)]),
      async mayReplace(old, { newest, refusal, awaitsTarget }) {
        if (refusal !== null || awaitsTarget) return false;
        const isLost = (await lostFile(volume, (await old.inode()).ino))?.own.ino === newest.ino;
        if (isLost) replaced.add(newest.ino);
        return isLost;
      },
    });
    for (const { own, paths } of files.filter((file) => replaced.has(file.own.ino))) {
      if (await lostFile(volume, BigInt(own.ino)) !== null) continue;
      onSuspect({ path: paths[0] as Buffer, outcome: 'replaced', reason: REASON });
    }
  }
  return report.problemCount;
}
