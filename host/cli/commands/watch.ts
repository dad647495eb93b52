/**
 * `scoutfs watch`: lists changes since a cursor, one JSON object per line.
 *
 *   scoutfs watch -p /mnt/a --since "$(cat position)" | while read -r change; do ...
 *
 * Each line has the cursor for resuming after it. A cursor never expires and is valid on any node.
 * Deletions are not reported. host/api/changes.ts explains why no other change is missed.
 */
import { parseCursor } from '../../api/changes.js';
import type { Change, ChangesOptions } from '../../api/changes.js';
import { asScoutfsError } from '../../observe/errors.js';
import { toJson } from '../../util/text.js';
import type { CommandSpec } from '../command.js';
import { UsageError } from '../command.js';
import { PATH_OPTION, withFilesystem } from '../mounted.js';

/** Paths are bytes. If one is not valid UTF-8, all are also given in base64. */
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
  group: 'Archive and quotas',
  args: [],
  description: 'List changes since a cursor as JSON, each with the cursor for resuming',
  options: [
    PATH_OPTION,
    { short: 's', long: 'since', value: 'CURSOR',
      description: 'Start after the change with this cursor; "now" skips existing changes' },
    { short: 'f', long: 'follow', description: 'Keep running and print new changes' },
    { short: 'i', long: 'index', value: 'data|meta',
      description: 'Changes to file data (data, the default) or any inode change (meta)' },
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
