/**
 * Times calls on files that no cache holds, beside ext4 and XFS with the same tree. All are on loop
 * devices. Each figure is the median of interleaved rounds after a warm-up.
 *
 * Each call draws a new file. The daemon stays mounted, so that its code is warm; its caches hold a
 * small part of 10^6 files. ext4 and XFS are mounted anew each time, or the host would cache all.
 */
import assert from 'node:assert/strict';
import * as fs from 'node:fs';
import { dirname, join } from 'node:path';
import { quietly, sh } from '../macro/subjects.js';
import { allThreadsNs, asyncDurationMs } from '../measure.js';
import { median } from '../values.js';
import type { Case, Tree } from './cold_cases.js';
import { CASES, PER_DIR } from './cold_cases.js';
import { Draws } from './random.js';
import { printNote, rounded } from './report.js';
import { FILE_BYTES, GIB, Site } from './site.js';
import type { Settings } from './volumes.js';

const WARM_UP_ROUNDS = 2;

interface Subject extends Tree {
  name: string;
  emptyCaches(): void;
}

function attach(path: string, undo: DisposableStack): string {
  const loop = sh('losetup', '--find', '--show', path);
  undo.defer(() => { quietly(() => sh('losetup', '-d', loop)); });
  return loop;
}

function mountScoutfs(site: Site, undo: DisposableStack): Subject {
  const options = `metadev_path=${attach(site.meta, undo)},quorum_slot_nr=0`;
  site.must('mount', '--log', site.log, '-o', options, attach(site.data, undo), site.mnt);
  undo.defer(() => { site.umount(); });
  return { name: 'scoutfs', site, dir: site.mnt, file: (nr) => site.file(nr),
    emptyCaches: () => undefined };
}

function mountLocal(name: string, mkfsArgs: string[], site: Site, undo: DisposableStack): Subject {
  const { files } = site.layout;
  const dir = join(site.dir, name);
  fs.mkdirSync(dir);
  fs.writeFileSync(`${dir}.img`, '');
  fs.truncateSync(`${dir}.img`, GIB + 2 * files * FILE_BYTES);
  const loop = attach(`${dir}.img`, undo);
  sh(`mkfs.${name}`, '-q', ...mkfsArgs, loop);
  sh('mount', '-o', 'noatime', loop, dir);
  undo.defer(() => { quietly(() => sh('umount', dir)); });

  const file = (nr: number): string => dir + site.file(nr).slice(site.mnt.length);
  const zeros = Buffer.alloc(FILE_BYTES);
  for (let nr = 0; nr < files; nr++) {
    if (nr % PER_DIR === 0) fs.mkdirSync(dirname(file(nr)), { recursive: true });
    fs.writeFileSync(file(nr), zeros);
  }
  return { name, dir, file, emptyCaches() {
    sh('umount', dir);
    sh('mount', '-o', 'noatime', loop, dir);
  } };
}

/** @returns µs per call, elapsed and of the daemon's CPU time; null if the case does not apply */
async function timed(subject: Subject, { prepare }: Case, files: number[]):
Promise<[number, number] | null> {
  const work = prepare(subject, files);
  if (work === null) return null;

  subject.emptyCaches();
  const pid = subject.site?.daemonPid;
  const cpuNs = (): number => (pid === undefined ? 0 : allThreadsNs(pid));
  const beforeNs = cpuNs();
  let calls = 0;
  const elapsedMs = await asyncDurationMs(async () => { calls = await work(); });
  assert.ok(calls > 0);
  return [elapsedMs * 1000 / calls, (cpuNs() - beforeNs) / 1000 / calls];
}

async function compare(o: Settings, site: Site): Promise<void> {
  const { files } = site.layout;
  using undo = new DisposableStack();
  const subjects = [mountScoutfs(site, undo),
    mountLocal('ext4', ['-N', String(2 * files), '-E', 'lazy_itable_init=0'], site, undo),
    mountLocal('xfs', [], site, undo)];

  const draws = new Draws(files);
  const results: { row: Case; subject: Subject; us: [number, number] }[] = [];
  for (let round = -WARM_UP_ROUNDS; round < o.rounds; round++) {
    for (const row of CASES) {
      const drawn = draws.take(o.operations);
      for (const subject of subjects) {
        const us = await timed(subject, row, drawn);
        if (us !== null && round >= 0) results.push({ row, subject, us });
      }
    }
  }

  for (const [{ name }, ofRow] of Map.groupBy(results, ({ row }) => row)) {
    const cells = [...Map.groupBy(ofRow, ({ subject }) => subject)].map(([subject, rounds]) => {
      const [elapsed, cpu] = [0, 1].map((i) => rounded(median(rounds.map(({ us }) => us[i] ?? 0))));
      return `${subject.name} ${elapsed}${subject.site ? ` (daemon's CPU ${cpu})` : ''}`;
    });
    printNote(`cold ${name}, µs each of ${files} files`, cells.join('; '));
  }
}

export async function cold(o: Settings): Promise<void> {
  // The smallest size only, because ext4 and XFS need 8 KB of TMPDIR per file between them.
  const [files = 0] = o.sizes;
  const site = new Site(o.program);
  await site.populate({ files, perDir: PER_DIR, dataBytes: GIB + 2 * files * FILE_BYTES });
  await compare(o, site);
  site.end();
}
