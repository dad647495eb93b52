/**
 * `scoutfs print`: dumps the metadata of a volume as text.
 *
 * With `--json` the walk is the same and the output is the super block, the quorum
 * blocks, the mounts' log trees and the srch files as one object.
 *
 * Spec: cli.md 1.4.
 */
import { QUORUM_BLKNO, QUORUM_BLOCKS } from '../../core/format.js';
import { readBlock } from '../../disk/block.js';
import type { Device } from '../../env/device.js';
import { printVolume } from '../../tools/print.js';
import type { PrintOptions, PrintResult } from '../../tools/print.js';
import { eventName, rawEvents } from '../../tools/print_super.js';
import { printSyncLogs } from '../../tools/print_sync_log.js';
import type { PrintedSyncLog } from '../../tools/print_sync_log.js';
import { uuidText } from '../../disk/super.js';
import { ScoutfsError } from '../../observe/errors.js';
import { viewOf } from '../../util/bytes.js';
import type { Args, CommandIo, CommandSpec } from '../command.js';
import { startProgress } from '../progress.js';
import { fsidText } from '../../tools/volume_lines.js';
import { forReading, withDevice } from '../../tools/with_devices.js';

/** Text is written in chunks of about this many characters. */
const PIECE_CHARS = 1 << 20;

/** Buffers the many small writes of a dump. */
function buffered(write: (text: string) => void): { add(text: string): void; end(): void } {
  let pieces: string[] = [];
  let chars = 0;
  const end = (): void => {
    write(pieces.join(''));
    pieces = [];
    chars = 0;
  };
  return {
    end,
    add(text) {
      pieces.push(text);
      chars += text.length;
      if (chars >= PIECE_CHARS) end();
    },
  };
}

async function quorumJson(meta: Device): Promise<object[]> {
  const blocks: object[] = [];
  for (let slot = 0; slot < QUORUM_BLOCKS; slot++) {
    const v = viewOf(await readBlock(meta, 'small', QUORUM_BLKNO + slot));
    blocks.push({
      slot,
      events: Object.fromEntries(rawEvents(v).map((e, i) => [eventName(i), e])),
    });
  }
  return blocks;
}

function resultJson({ problems, sb, logTrees, srchFiles }: PrintResult, quorum: object[]): object {
  return {
    super: { ...sb, fsid: fsidText(sb), uuid: uuidText(sb.uuid) },
    quorumBlocks: quorum, logTrees, srchFiles, problems,
  };
}

async function run(args: Args, io: CommandIo): Promise<number> {
  const path = args.positional(0);
  const progress = startProgress(process.stderr.isTTY && !process.stdout.isTTY);
  return withDevice(io.env, forReading(path), async (meta) => {
    let written = 0;
    const text = buffered((t) => {
      io.write(t);
      written += t.length;
      progress.count('bytes printed', written);
    });
    let result: PrintResult;
    let logs: PrintedSyncLog[];
    try {
      const opts: PrintOptions = {
        skipLikelyHuge: args.flag('skip-likely-huge'), write: (t) => { text.add(t); },
      };
      result = printVolume(meta, opts);
      logs = await printSyncLogs(meta, result, opts);
    } finally {
      text.end();
      progress.stop();
    }
    if (io.json) io.result({ ...resultJson(result, await quorumJson(meta)), sync_logs: logs });
    if (result.problems > 0) {
      throw new ScoutfsError('PRINT_PROBLEMS', 'EIO', {
        message: `${path}: ${result.problems} problems, see the lines beginning with !!`,
      });
    }
    return 0;
  });
}

export const printCommand: CommandSpec = {
  name: 'print',
  group: 'Debugging commands',
  args: ['META-DEVICE'],
  description: 'Print metadata structures',
  options: [
    { short: 'S', long: 'skip-likely-huge',
      description: 'Omit free data extents, srch files and file system items' },
  ],
  json: true,
  run,
};
