/**
 * Known bugs that the oracles must detect, at least one for each invariant.
 *
 * A mutation replaces text in a copy of the compiled manager, so the manager needs no test hooks.
 * A pattern that no longer occurs exactly once is an error.
 */
import * as fs from 'node:fs';
import { dirname, join, relative, resolve } from 'node:path';
import { fileURLToPath, pathToFileURL } from 'node:url';
import { tempDir } from '../../lib/shared.js';
import type { Manager } from './world.js';

export interface Mutation {
  name: string;
  invariant: number;
  /** Almost every seed detects it, so it is in the default test run. */
  isQuick?: boolean;
  edits: (readonly [file: string, from: string, to: string])[];
}

export const MUTATIONS: readonly Mutation[] = [
  { name: 'release trusts the version', invariant: 1,
    edits: [['release.js', '!await matches(ctx, file, segment)', 'false']] },
  { name: 'one copy is enough to release', invariant: 1, isQuick: true,
    edits: [['release.js', 'missing.size === 0', 'true']] },
  { name: 'no read-back', invariant: 1,
    edits: [['objects.js', 'await checkObject(target, key, stored, target.io.cold);', '']] },
  { name: 'small segments are staged unchecked', invariant: 2, isQuick: true,
    edits: [['fetch.js', "(bytes).digest('hex') !== segment.sha256", '(bytes) === null']] },
  { name: 'large segments are staged unchecked', invariant: 2,
    edits: [['fetch.js', "hash.digest('hex') !== segment.sha256", 'false']] },
  { name: 'removal ignores keep', invariant: 3,
    edits: [['keeper/sweep.js', 'seq <= this.seqs.expired && this.ctx.now() - mark.since >= keepMs',
      'true']] },
  { name: 'keys are used again', invariant: 3, isQuick: true,
    edits: [['ledger.js', 'random.bytes(8)', '[0]']] },
  { name: 'unknown objects are deleted', invariant: 3,
    edits: [['keeper/verify.js', 'yield entry;', 'await target.io.delete(entry.key);']] },
  { name: 'release passes the catalogue', invariant: 4, isQuick: true,
    edits: [['release.js', '!coverage.covers(view.ino, view.stat.metaSeq)', 'false'],
      ['agent/release_pass.js', 'at.seq > coverage.seq', 'false']] },
  { name: 'the ledger is not committed before the upload', invariant: 5, isQuick: true,
    edits: [['objects.js', 'await ctx.volume.sync();', '']] },
  { name: 'a late agent replaces a record', invariant: 5,
    edits: [['record.js', "encodeRecord(record), 'create')", 'encodeRecord(record))']] },
  { name: 'an outage fails readers', invariant: 5,
    edits: [['fetch.js', 'postponed.set(item, later);', ';']] },
  { name: 'release marks the file', invariant: 6, isQuick: true,
    edits: [['release.js', 'let bytes = 0;',
      "let bytes = 0; await file.setXattr('scoutfs.hide.arc.released', Buffer.alloc(0));"]] },
];

const ENTRY_POINTS = ['agent/agent.js', 'context.js', 'setup.js', 'tasks.js'];
const ORIGINAL = fileURLToPath(new URL('../../../host/archiver', import.meta.url));

async function importFrom(dir: string): Promise<Manager> {
  const modules = await Promise.all(ENTRY_POINTS.map((file) =>
    import(pathToFileURL(join(dir, file)).href) as Promise<object>));
  return Object.assign({}, ...modules) as Manager;
}

/** The targets are shared with the original, because their error class must be the same. */
function isCopied(path: string): boolean {
  return !/^(\.\.|targets)\//.test(relative(ORIGINAL, path));
}

export async function loadManager(mutation?: Mutation): Promise<Manager> {
  if (mutation === undefined) return importFrom(ORIGINAL);
  const { dir, remove } = tempDir('archiver-mutation');
  try {
    fs.writeFileSync(join(dir, 'package.json'), '{"type":"module"}');
    for (const file of fs.readdirSync(ORIGINAL, { recursive: true, encoding: 'utf8' })) {
      const source = join(ORIGINAL, file);
      if (!file.endsWith('.js') || !isCopied(source)) continue;
      let text = fs.readFileSync(source, 'utf8').replace(/from '(\.[^']+)'/g, (all, to: string) => {
        const path = resolve(dirname(source), to);
        return isCopied(path) ? all : `from '${pathToFileURL(path).href}'`;
      });
      for (const [, from, to] of mutation.edits.filter(([edited]) => edited === file)) {
        const parts = text.split(from);
        if (parts.length !== 2) throw new Error(`${file} has ${parts.length - 1} times: ${from}`);
        text = parts.join(to);
      }
      fs.mkdirSync(dirname(join(dir, file)), { recursive: true });
      fs.writeFileSync(join(dir, file), text.replace(/^\/\/# sourceMappingURL.*/m, ''));
    }
    return await importFrom(dir);
  } finally {
    remove();
  }
}
