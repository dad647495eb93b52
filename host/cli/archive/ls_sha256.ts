/**
 * `scoutfs archive ls --sha256 [PATH...]`: prints a manifest for `sha256sum -c`.
 *
 * Invariant: with status 0, the manifest has every regular file, except itself.
 */
import * as fs from 'node:fs';
import type { Digest, NamedFile } from '../../archiver.js';
import { FileCommands, checksumLine } from '../../archiver.js';
import { limitHeap } from '../../env/heap.js';
import { encodePath, pathText, quotedPath } from '../../env/os/path_bytes.js';
import { errnoError } from '../../observe/errors.js';
import { mapAhead } from '../../util/async.js';
import type { Args, CommandIo } from '../command.js';
import { bytesJson, printAll } from '../mounted.js';
import { batchReader } from './directory_reader.js';
import { FileArguments } from './files.js';
import { withArchive } from './session.js';

const STDOUT = 1;
const PAGE_FILES = 1024;
const PAGES_AHEAD = 2;

type Entry = NamedFile & { sha256: string };

/** The format leaves control characters as they are, and a terminal would obey them. */
function line({ sha256, path }: Entry): string | Buffer {
  if (process.stdout.isTTY) return `${sha256}  ${pathText(path)}`;
  return Buffer.from(checksumLine(sha256, path.toString('latin1')).slice(0, -1), 'latin1');
}

const json = ({ path, sha256 }: Entry): object => ({ ...bytesJson('path', path), sha256 });

export function listSha256(args: Args, io: CommandIo): Promise<number> {
  const named = new FileArguments(args, io, 'ls');
  const output = fs.fstatSync(STDOUT, { bigint: true });

  limitHeap();
  return withArchive(args, io, (ctx, volume) => FileCommands.run(ctx, async (commands) => {
    named.reader = batchReader(ctx, volume);
    const { dev } = volume.root;
    const digests = commands.digests(args.flag('read'));
    const pages = mapAhead(named.batches(dev, PAGE_FILES), PAGES_AHEAD,
      async (files) => ({ files, found: await digests.of(files) }));

    let listed = 0;
    let unread = 0;
    async function* entries(): AsyncGenerator<Entry> {
      for await (const { files, found } of pages) {
        for (const file of files) {
          if (output.dev === dev && output.ino === file.ino) continue;
          const { sha256, reason = 'it was deleted', needsRead } = found.get(file.ino) as Digest;
          if (sha256 === undefined) {
            named.fail(file.path, `not listed: ${reason}`);
            if (needsRead === true) unread++;
          } else {
            listed++;
            yield { ...file, sha256 };
          }
        }
      }
    }
    await printAll(io, entries(), line, json);

    if (named.failed > 0) return named.failed === unread ? 4 : 1;
    if (listed > 0) return 0;
    const paths = named.paths.map((path) => quotedPath(encodePath(path))).join(', ');
    throw errnoError('ENOENT', `there is no regular file in ${paths}`);
  }), { path: named.volumePath });
}
