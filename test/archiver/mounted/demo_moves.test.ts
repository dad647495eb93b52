/**
 * A demo that is copied or moved, or whose target is: its released files stay readable, and it
 * changes no target but its own.
 */
import { execFileSync, spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import type { Test } from 'tap';
import t from 'tap';
import { Rig, freePort, skipUnlessNightly, skipWithoutFuse } from '../../lib/mounted.js';
import { until } from '../../lib/until.js';
import { agentsOf } from './demo_agents.js';

const HOW = { skip: skipWithoutFuse(), timeout: 600_000 };
const NIGHTLY = { ...HOW, skip: HOW.skip || skipUnlessNightly() };
const WAIT_MS = 60_000;
const CONTENTS = 'archived data\n';

/** Starts a demo in `first` with one released file. `name` is that of its target's directory. */
async function startDemo(t: Test) {
  const rig = new Rig('demo-moves');
  const [first, moved] = [join(rig.dir, "it's a demo"), join(rig.dir, 'moved')];
  t.teardown(() => {
    for (const demo of [first, moved]) rig.scoutfs('umount', '-l', '-t', '20', join(demo, 'mnt'));
    rig.end();
  });

  rig.must('demo', '--archive', '-P', String(await freePort()), first);
  const file = join(first, 'mnt/file');
  fs.writeFileSync(file, CONTENTS);
  rig.must('archive', 'copy', file);
  rig.must('archive', 'release', file);

  const [name = ''] = fs.readdirSync(first).filter((each) => each.startsWith('archive-'));
  return { rig, first, moved, name };
}

function readFile(demo: string): string {
  return spawnSync('cat', [join(demo, 'mnt/file')],
    { encoding: 'utf8', timeout: WAIT_MS, killSignal: 'SIGKILL' }).stdout;
}

function copy(from: string, to: string): void {
  execFileSync('cp', ['-a', from, to]);
}

async function stopAgent(rig: Rig): Promise<void> {
  for (const pid of agentsOf(rig)) process.kill(Number(pid));
  await until(() => agentsOf(rig).length === 0, 'the exit of the agent', WAIT_MS);
}

function storeTargets(rig: Rig, demo: string, folders: Record<string, string>): void {
  const policy = join(rig.dir, 'policy.yaml');
  const targets = Object.entries(folders).map(([name, folder]) => `${name}: {folder: ${folder}}`);
  fs.writeFileSync(policy, `targets: {${targets.join(', ')}}`);
  rig.must('archive', 'policy', '-p', join(demo, 'mnt'), policy);
}

t.test('a copied and a moved demo', HOW, async (t) => {
  const { rig, first, moved, name } = await startDemo(t);
  rig.must('umount', join(first, 'mnt'));

  copy(first, moved);
  t.match(rig.scoutfs('demo', moved), { status: 0, err: /is a copy that still uses/ });
  t.strictSame(agentsOf(rig), [], 'a copy starts no agent');

  fs.rmSync(first, { recursive: true });
  const [containers, aside] = [join(moved, name, 'c'), join(rig.dir, 'aside')];
  fs.renameSync(join(moved, name), aside);
  t.match(rig.scoutfs('demo', moved).err, /starts no agent.* copy the target/);
  t.strictSame(agentsOf(rig), [], 'a demo without a target starts no agent');

  fs.renameSync(aside, join(moved, name));
  fs.renameSync(containers, aside);
  t.match(rig.scoutfs('demo', moved).err, /starts no agent.* lacks c\//s);
  t.strictSame(agentsOf(rig), [], 'a demo with an incomplete target starts no agent');

  fs.renameSync(aside, containers);
  fs.writeFileSync(join(moved, 'policy.yaml'), 'a draft that was never stored');
  t.match(rig.must('demo', moved), `copies new files to ${join(moved, name)}.`);
  t.equal(readFile(moved), CONTENTS, 'a moved demo stages its released files');
});

t.test('a moved target', NIGHTLY, async (t) => {
  const { rig, first, name } = await startDemo(t);
  const [outside, renamed] = [join(rig.dir, name), join(rig.dir, 'renamed')];

  await stopAgent(rig);
  copy(join(first, name), outside);
  storeTargets(rig, first, { demo: outside });
  t.match(rig.must('demo', first), `copies new files to ${outside}.`, 'the demo is not a copy');

  await stopAgent(rig);
  copy(outside, renamed);
  storeTargets(rig, first, { demo: renamed });
  rig.must('umount', join(first, 'mnt'));
  fs.rmSync(join(first, name), { recursive: true });
  t.match(rig.must('demo', first), `copies new files to ${renamed}.`);
  t.equal(readFile(first), CONTENTS, 'the agent starts without the old directory');

  fs.renameSync(renamed, join(rig.dir, 'lost'));
  t.match(rig.scoutfs('demo', first).err, `target demo is not at ${renamed}`);

  fs.mkdirSync(renamed);
  const { out, err } = rig.scoutfs('demo', first);
  t.match(err, `target demo is not at ${renamed}`, 'an empty mount point is no target');
  t.match(err, /starts no agent.* no target is available/);
  t.notMatch(out, 'copies new files');
});

t.test('an absent second target with the same directory name', NIGHTLY, async (t) => {
  const { rig, first, moved, name } = await startDemo(t);
  const [disk, unplugged] = [join(rig.dir, 'disk'), join(rig.dir, 'unplugged')];
  const second = join(disk, name);
  const storedPolicy = (): string => rig.must('archive', 'policy', '-p', join(moved, 'mnt'));

  fs.mkdirSync(second, { recursive: true });
  storeTargets(rig, first, { second, demo: join(first, name) });
  rig.must('umount', join(first, 'mnt'));
  fs.renameSync(disk, unplugged);
  fs.renameSync(first, moved);
  t.match(rig.must('demo', moved), `copies new files to ${join(moved, name)}.`);
  t.match(storedPolicy(), second, 'stays in the policy when the demo has moved');

  const outside = join(rig.dir, name);
  await stopAgent(rig);
  fs.renameSync(unplugged, disk);
  copy(join(moved, name), outside);
  storeTargets(rig, moved, { second, demo: outside });
  fs.renameSync(disk, unplugged);
  t.match(rig.must('demo', moved), `copies new files to ${outside}.`);
  t.match(storedPolicy(), second, "and when the demo's target has moved");
  t.equal(readFile(moved), CONTENTS);
});

t.test('a second target serves reads while the first is absent', NIGHTLY, async (t) => {
  const { rig, first, name } = await startDemo(t);
  const [own, second] = [join(first, name), join(rig.dir, 'second')];
  storeTargets(rig, first, { demo: own, second });
  await stopAgent(rig);
  rig.must('archive', 'run', '--once', '-p', join(first, 'mnt'));
  rig.must('archive', 'release', join(first, 'mnt/file'));

  fs.renameSync(own, join(rig.dir, 'lost'));
  t.match(rig.scoutfs('demo', first), { status: 0, err: `target demo is not at ${own}`,
    out: 'copies new files to the targets of the stored policy' });
  t.equal(readFile(first), CONTENTS);
});

t.test('a copy with a second target, but without its own', NIGHTLY, async (t) => {
  const { rig, first, moved, name } = await startDemo(t);
  storeTargets(rig, first, { demo: join(first, name), second: join(rig.dir, 'second') });
  rig.must('umount', join(first, 'mnt'));

  copy(first, moved);
  fs.rmSync(join(moved, name), { recursive: true });
  fs.renameSync(first, join(rig.dir, 'original'));
  t.match(rig.scoutfs('demo', moved).err, /starts no agent.* copy the target/);
  t.strictSame(agentsOf(rig), [], 'no agent waits for the original to return');
});

const UNUSUAL_POLICIES: Record<string, (path: string) => string> = {
  'the path in a comment': (path) => `# "${path}"\ntargets: {demo: {folder: ${path}}}`,
  'a trailing slash': (path) => `targets: {demo: {folder: ${path}/}}`,
};

for (const [what, policyWith] of Object.entries(UNUSUAL_POLICIES)) {
  t.test(`a policy with ${what} is left to the user`, NIGHTLY, async (t) => {
    const { rig, first, moved, name } = await startDemo(t);
    const [old, policy] = [join(first, name), join(rig.dir, 'policy.yaml')];
    fs.writeFileSync(policy, policyWith(old));
    rig.must('archive', 'policy', '-p', join(first, 'mnt'), policy);
    rig.must('umount', join(first, 'mnt'));

    fs.renameSync(first, moved);
    t.match(rig.scoutfs('demo', moved).err, `change the target from ${old} to`);
  });
}
