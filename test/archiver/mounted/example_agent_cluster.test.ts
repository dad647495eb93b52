/**
 * A running archive, end to end: three mounts, one of them idle, and the example agent on the other
 * two. A real tree is copied in and released. Ordinary programs then read it on both active mounts
 * at once and must get the original bytes.
 *
 * The default run takes a sample of /usr/share/doc and releases it again before each program. The
 * nightly run takes all of it, and runs all programs at the same time.
 */
import { execFile } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import t from 'tap';
import { openFile } from '../../../host/index.js';
import { ClusterMounts } from '../../lib/clustermounts.js';
import { ExampleAgent, isReleased } from '../../lib/example_agent.js';
import { nightly, sh, skipWithoutFuse } from '../../lib/mounted.js';
import { until } from '../../lib/until.js';

const SAMPLE_FILES = 20;
const LIMIT_MS = nightly() ? 1_800_000 : 240_000;

/** Commands that run in the tree; their output must equal that for the original. */
const PROGRAMS = {
  'cp -a': 'cp -a . "$COPY" && cd "$COPY" && find . -type f -print0 | sort -z | xargs -0 sha1sum',
  tar: 'tar -c --sort=name --mtime=@0 . | sha1sum',
  'git hash-object': 'find . -type f -print0 | sort -z | xargs -0 git hash-object --no-filters',
  'grep -r': 'grep -ra the . | sort | sha1sum',
  'released programs': 'bin/echo hello && bin/bash -c "bin/ls bin | bin/sort -r"',
};

async function shell(command: string, cwd: string, copy = ''): Promise<string> {
  const { stdout } = await promisify(execFile)('bash', ['-o', 'pipefail', '-c', command], {
    cwd, env: { ...process.env, LC_ALL: 'C', COPY: copy }, maxBuffer: 1 << 28, timeout: LIMIT_MS,
    killSignal: 'SIGKILL',
  });
  return stdout;
}

/** Copies the documentation and some programs to `dir`. @returns the regular files */
function makeTree(dir: string): string[] {
  const files = (root: string, start: string): string[] =>
    sh(`find ${start} -type f -print0 | sort -z`, root).split('\0').slice(0, -1);
  fs.mkdirSync(join(dir, 'bin'), { recursive: true });
  sh('cp $(type -P bash echo ls sort) bin', dir);
  if (nightly()) {
    sh('cp -a /usr/share/doc doc', dir);
  } else {
    const all = files('/usr/share', 'doc');
    const step = Math.ceil(all.length / SAMPLE_FILES);
    for (const name of all.filter((_, i) => i % step === 0)) {
      fs.cpSync(join('/usr/share', name), join(dir, name));
    }
  }
  return files(dir, '.');
}

void t.test('a real tree on three mounts', { skip: skipWithoutFuse() }, async (tt) => {
  const cluster = await ClusterMounts.start('agents', { members: 1, clients: 2 });
  const [first, second, idle] = [cluster.node(0), cluster.node(1), cluster.node(2)];
  const active = [first, second];
  const agents = active.map((n) => new ExampleAgent(n.mnt, join(cluster.dir, 'archive')));
  const stopAgents = (): Promise<unknown> => Promise.all(agents.map((agent) => agent.kill()));
  tt.teardown(async () => { await stopAgents(); await cluster.end(); });
  const original = join(cluster.dir, 'original');
  const files = makeTree(original);

  // The idle mount has made one change, and no process calls fsync for it.
  fs.mkdirSync(idle.p('idle'));
  for (const agent of agents) agent.start();
  await shell(`cp -a ${original} tree`, first.mnt);
  let next = 0;
  await until(async () => {
    while (next < files.length && await isReleased(first.p('tree', files[next] ?? ''))) next += 1;
    return next === files.length || agents.some((agent) => agent.errors !== '');
  }, 'the agents release the tree', LIMIT_MS);
  tt.equal(next, files.length, 'all files are archived and released');

  const programs = Object.entries(PROGRAMS);
  for (const round of nightly() ? [programs] : programs.map((program) => [program])) {
    for (const path of files) {
      await using file = await openFile(first.p('tree', path), 'manage');
      await file.release({ dataVersion: (await file.stat()).dataVersion });
    }
    await Promise.all(round.map(async ([name, command]) => {
      const expected = await shell(command, original, join(cluster.dir, 'copy'));
      const got = await Promise.all(active.map((n) =>
        shell(command, n.p('tree'), n.p(`copy${n.nr}`))));
      tt.strictSame(got, [expected, expected], name);
    }));
  }

  tt.strictSame(agents.map((agent) => [agent.isRunning, agent.errors]), [[true, ''], [true, '']]);
  await stopAgents();
  await cluster.umountAll();
  tt.strictSame(cluster.loggedErrors(), []);
  tt.strictSame(await cluster.check(), [], 'check is clean');
});
