/**
 * `scoutfs watch`: what changed since a position, a JSON object on each line.
 *
 *   scoutfs watch -p /mnt/a --since "$(cat position)" | while read -r change; do ...
 *
 * Every line has the cursor to go on after it, which is good for ever and on any node. What was
 * removed cannot be seen. host/archive/changes.ts explains why nothing else is missed.
 */
import { parseCursor } from '../../archive/changes.js';
import type { Change, ChangesOptions } from '../../archive/changes.js';
import { asScoutfsError } from '../../observe/errors.js';
import type { CommandSpec } from '../command.js';
import { UsageError } from '../command.js';
import { toJson } from '../json.js';
import { PATH_OPTION, withFilesystem } from '../mounted.js';

/** Paths are bytes: those that are no text come a second time in base64. */
function changeJson(c: Change): object {
  const lossless = c.paths.every((path) => Buffer.from(path.toString()).equals(path));
  return {
    cursor: c.cursor, ino: c.ino, type: c.type, last_change: c.last,
    paths: c.paths.map(String),
    ...lossless ? {} : { paths_base64: c.paths.map((path) => path.toString('base64')) },
    ...c.pathsTruncated === true ? { paths_truncated: true } : {},
    size: c.size, meta_seq: c.metaSeq, data_seq: c.dataSeq, data_version: c.dataVersion,
    online_blocks: c.onlineBlocks, offline_blocks: c.offlineBlocks,
  };
}

export const watchCommand: CommandSpec = {
  name: 'watch',
  group: 'User space',
  args: [],
  description: 'List what changed since a position, as JSON, each with the position after it',
  options: [
    PATH_OPTION,
    { short: 's', long: 'since', value: 'CURSOR',
      description: 'Begin after the change that had this cursor, or with "now"' },
    { short: 'f', long: 'follow', description: 'Wait for more at the end' },
    { short: 'i', long: 'index', value: 'data|meta',
      description: 'Contents of files (data, the default) or any change of any inode (meta)' },
  ],
  json: 'lines',
  usageStatus: 2,
  run: async (args, io) => {
    const since = args.value('since');
    const index = args.value('index');
    if (index !== undefined && index !== 'data' && index !== 'meta') {
      throw new UsageError(`index '${index}' must be data or meta`);
    }
    try {
      if (since !== undefined && since !== 'now') parseCursor(since);
    } catch (e) {
      throw new UsageError(asScoutfsError(e).message);
    }
    await withFilesystem(args, async (fs) => {
      const wanted: ChangesOptions = {
        follow: args.flag('follow'), ...index === undefined ? {} : { index },
        ...since === undefined ? {} : { since },
      };
      for await (const change of fs.changes(wanted)) {
        const line = changeJson(change);
        if (io.json) io.result(line);
        else io.out(toJson(line));
      }
    });
    return 0;
  },
};
