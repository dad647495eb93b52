/**
 * Finds the successors of each `Life` (`successors.ts`) among those with its type and crtime.
 *
 * Invariant: memory does not grow with the files of a migrated tree, which can all have one crtime.
 * The lives of such a large group are compared only with those of the same path, and only those
 * are in memory together.
 */
import { hash } from 'node:crypto';
import type { Sighting } from '../../catalogue/identity.js';
import { byCrtime, identify } from '../../catalogue/identity.js';
import type { SpillTable } from '../../spill/spill_table.js';
import type { Life, TracedLife } from './lives.js';
import { pathsOf } from './lives.js';

/** About 40,000 lives. */
const GROUP_CHARS_MAX = 16 << 20;

export type LifeId = Pick<Life, 'ino' | 'chain' | 'first'>;

export interface LinkedLife extends Life {
  /** The same file in the next chain that has it. */
  same: LifeId | null;
  /** The later lives at one of its `paths`. */
  namesakes: LifeId[];
}

/** A line of the table that `linkLives` takes. */
export function groupLine(traced: TracedLife): string {
  const { crtime, isDirectory } = traced.life;
  return `${crtime} ${isDirectory} ${JSON.stringify(traced)}`;
}

/** By `CHAIN INO`: the inode of the same file in the next chain that has one. */
function nextOfSameFile(lives: readonly TracedLife[]): Map<string, LifeId> {
  const sightings = lives.flatMap(({ life: { chain, ino, first, last, isDeleted }, traces }) =>
    traces.map((trace): Sighting => ({ ino, chain, branch: chain, from: first, end: last + 1,
      isOpenEnded: !isDeleted, ...trace })));

  const next = new Map<string, LifeId>();
  const { files, uncertain } = identify(sightings);

  // The link only restricts, so it also leads from versions that a purge counts as another file.
  const pairs = uncertain.filter(({ earlier, later }) => earlier.length === 1 && later.length === 1)
    .map(({ earlier: [versions = []], later: [file = []] }) =>
      [...versions, ...file.filter(({ chain }) => chain > (versions.at(-1)?.chain ?? Infinity))]);

  for (const file of [...pairs, ...files]) {
    for (const [i, { chain, ino, from }] of file.entries()) {
      const before = file[i - 1];
      if (before === undefined || before.chain === chain) continue;
      next.set(`${before.chain} ${before.ino}`, { ino, chain, first: from });
    }
  }
  return next;
}

/** @param lives all with one crtime and type */
function* withSuccessors(lives: TracedLife[], isWholeGroup: boolean): Generator<LinkedLife> {
  lives.sort(({ life: a }, { life: b }) => a.chain - b.chain || a.first - b.first);
  const same = isWholeGroup ? nextOfSameFile(lives) : null;
  const named = lives.flatMap(({ life: { ino, chain, first }, traces }) =>
    pathsOf(traces).map((path) => ({ path, id: { ino, chain, first } })));
  const byPath = Map.groupBy(named, ({ path }) => path);

  for (const { life } of lives) {
    // From the first later chain with a match, and its own chain: a roll-forward replaces files.
    const namesakes = life.paths.flatMap((path) => {
      const ids = byPath.get(path)?.map(({ id }) => id) ?? [];
      const next = ids.find(({ chain }) => chain > life.chain)?.chain;
      return ids.filter(({ chain, first }) =>
        (chain === life.chain ? first > life.last : chain === next));
    });
    yield { ...life, same: same?.get(`${life.chain} ${life.ino}`) ?? null, namesakes };
  }
}

/** Adds the life once for each of its paths, with only that path. */
async function addByPath(byPath: SpillTable, line: string): Promise<void> {
  const start = line.indexOf('{');
  const { life, traces } = JSON.parse(line.slice(start)) as TracedLife;
  const tracesByPath = Map.groupBy(traces, ({ path }) => path);
  const lastPaths = new Set(life.paths);
  const paths = new Set([...tracesByPath.keys(), ...lastPaths]);

  for (const path of paths.size === 0 ? [`/${life.ino}`] : paths) {
    const own: TracedLife = {
      life: { ...life, paths: lastPaths.has(path) ? [path] : [] },
      traces: tracesByPath.get(path)?.slice(0, 1) ?? [],
    };
    await byPath.add(`${hash('sha256', line.slice(0, start) + path)} ${JSON.stringify(own)}`);
  }
}

/** The groups that fit into memory. The lives of the others go to `byPath`. */
async function* smallGroups(lives: SpillTable, byPath: SpillTable, charsMax: number):
AsyncGenerator<TracedLife[]> {
  let key = '';
  let lines: string[] = [];
  let chars = 0;
  const parsed = (): TracedLife[] =>
    lines.map((line) => JSON.parse(line.slice(key.length)) as TracedLife);

  for await (const line of lives.drain()) {
    const next = line.slice(0, line.indexOf('{'));
    if (next !== key) {
      if (lines.length > 0) yield parsed();
      key = next;
      lines = [];
      chars = 0;
    }

    lines.push(line);
    chars += line.length;
    if (chars <= charsMax) continue;
    for (const each of lines.splice(0)) await addByPath(byPath, each);
  }

  if (lines.length > 0) yield parsed();
}

/**
 * A life of a large group comes once for each of its paths, with that path and its namesakes.
 * @param lives has a `groupLine` for each
 */
export async function* linkLives(lives: SpillTable, newTable: () => SpillTable,
  groupCharsMax = GROUP_CHARS_MAX): AsyncGenerator<LinkedLife> {
  await using byPath = newTable();

  for await (const group of smallGroups(lives, byPath, groupCharsMax)) {
    yield* withSuccessors(group, true);
  }
  for await (const [group] of byCrtime<TracedLife>(byPath)) yield* withSuccessors(group, false);
}
