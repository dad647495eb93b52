/**
 * Measures contention between mounts of one volume that all create files.
 *
 * In each round, one mount first creates files alone. Then all mounts do so concurrently: in
 * directories that each created itself, in directories that the first mount created, and in one
 * shared directory. `us` is the median time per file on one mount. The mounts share this machine's
 * CPUs, which explains the difference between the first two figures; any further difference is lock
 * waiting. Needs root.
 *
 * `--key` also runs a second cluster with `cluster_key`. The two take turns round by round, so that
 * both see the same machine; `cost` is the median over the rounds of the difference between them.
 */
import { mkdirSync } from 'node:fs';
import { join } from 'node:path';
import { Actor } from '../../test/coherence/actors.js';
import { ClusterMounts } from '../../test/lib/clustermounts.js';
import { skipWithoutFuse } from '../../test/lib/mounted.js';
import { optionsOf } from '../options.js';
import { columns, fail } from '../output.js';
import { median } from '../values.js';

/** In a shared directory each create waits for all other mounts, so fewer files suffice. */
const SHARED_SHARE = 0.1;
const MIB = 2 ** 20;

const USAGE =
  'node dist/bench/cluster/index.js [--mounts 2] [--files 1000] [--rounds 10] [--key]';
const opts = optionsOf(USAGE, {
  mounts: { type: 'string', default: '2' },
  files: { type: 'string', default: '1000' },
  rounds: { type: 'string', default: '10' },
  key: { type: 'boolean', default: false },
});

const PLACES = ['one mount alone', 'each in a directory of its own',
  'each in a directory made by mount 0', 'all in one directory'] as const;

class Round {
  constructor(private readonly cluster: ClusterMounts, private readonly actors: readonly Actor[],
    private readonly name: string) {
    mkdirSync(cluster.node(0).p(name));
  }

  /** Directory `dir` of this round as mount `nr` sees it; made through mount `by`. */
  private dir(nr: number, dir: string, by?: number): string {
    if (by !== undefined) mkdirSync(this.cluster.node(by).p(this.name, dir));
    return this.cluster.node(nr).p(this.name, dir);
  }

  /** @returns microseconds that each mount needed for a file */
  private async fill(dirs: readonly string[], files: number): Promise<number> {
    const startMs = performance.now();
    const refused = await Promise.all(this.actors.slice(0, dirs.length).map((a, nr) =>
      a.run('createMany', dirs[nr] ?? '', `${nr}-`, files)));
    const [first] = refused.flat();
    if (first !== undefined) throw new Error(first);
    return (performance.now() - startMs) * 1000 / files;
  }

  async run(files: number): Promise<number[]> {
    const all = this.actors.map((_, nr) => nr);
    const alone = await this.fill([this.dir(0, 'alone', 0)], files);
    const own = await this.fill(all.map((nr) => this.dir(nr, `own${nr}`, nr)), files);
    const made = await this.fill(all.map((nr) => this.dir(nr, `made${nr}`, 0)), files);
    this.dir(0, 'one', 0);
    const one = await this.fill(all.map((nr) => this.dir(nr, 'one')),
      Math.ceil(files * SHARED_SHARE));
    return [alone, own, made, one];
  }
}

/** A cluster and the microseconds per file of its rounds, by round and place. */
interface Subject {
  cluster: ClusterMounts;
  rounds: number[][];
}

function report(mounts: number, subjects: readonly Subject[]): string {
  const [plain = [], keyed = []] = subjects.map((s) => s.rounds);
  const us = (rounds: number[][], at: number): number => median(rounds.map((r) => r[at] ?? NaN));
  const cost = (at: number): number =>
    median(keyed.map((r, i) => 100 * ((r[at] ?? NaN) / (plain[i]?.[at] ?? NaN) - 1)));
  const table = columns([
    [`files on ${mounts} mounts`, 'us', 'ratio', ...opts.key ? ['us with key', 'cost'] : []],
    ...PLACES.map((place, at) => [
      place, us(plain, at).toFixed(0), (us(plain, at) / us(plain, 0)).toFixed(1),
      ...opts.key ? [us(keyed, at).toFixed(0), `${cost(at).toFixed(1)} %`] : []])]);
  const memory = subjects.map(({ cluster }) =>
    cluster.nodes.map((n) => (n.rssBytes / MIB).toFixed(0)).join(', '));
  return `${table}\n\nMiB of each daemon: ${memory.join('; with key: ')}\n`;
}

async function main(): Promise<void> {
  const mounts = Number(opts.mounts);
  const subjects: Subject[] = [];
  const actors = Array.from({ length: mounts }, () => new Actor());
  try {
    for (const hasKey of opts.key ? [false, true] : [false]) {
      const cluster = await ClusterMounts.make('bench-cluster',
        { members: 1, clients: mounts - 1, usesStoredKey: hasKey || !opts.key });
      subjects.push({ cluster, rounds: [] });
      const key = join(cluster.dir, 'key');
      if (hasKey) await cluster.must('keygen', key);
      await cluster.mountAll(hasKey ? `cluster_key=${key}` : '');
    }
    for (let i = 0; i <= Number(opts.rounds); i++) {
      for (const { cluster, rounds } of i % 2 === 0 ? subjects : subjects.toReversed()) {
        const us = await new Round(cluster, actors, `round${i}`).run(Number(opts.files));
        // the first round is the warm-up
        if (i > 0) rounds.push(us);
      }
    }
    process.stdout.write(report(mounts, subjects));
  } finally {
    await Promise.all(actors.map((a) => a.end()));
    for (const { cluster } of subjects) await cluster.end();
  }
}

const missing = skipWithoutFuse();
if (missing === false) await main();
else fail(missing);
