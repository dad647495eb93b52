/**
 * Recovery is safe in any order (`forks/explore.ts`, with the rules of `forks/oracle.ts`). The
 * default run has all single steps, a few random sequences, and sequences that once lost files.
 */
import t from 'tap';
import { QUARANTINE_DIR } from '../../host/archiver/volume/state_paths.js';
import { nightly } from '../lib/mounted.js';
import { SEEDED, seedRange } from '../lib/seeds.js';
import { Explorer } from './forks/explore.js';
import { isOnDevice } from './forks/observe.js';
import { checkCommand } from './forks/oracle.js';
import { beginRecovery, continueRecovery } from './forks/recover.js';
import { START_NAMES, VARIANT_NAMES, startWorld } from './forks/starts.js';
import { STEPS } from './forks/steps.js';
import type { World } from './forks/world.js';
import { userFiles } from './sim/history.js';

const SEEDS = seedRange(nightly() ? 200 : 5);
const RANDOM_LENGTH = 8;

/** The steps whose order matters most. The nightly run has all their triples. */
const MAIN_STEPS = ['load', 'rollback-both', 'rebuild', 'agent', 'work', 'adopt', 'roll-forward',
  'takeover', 'takeover-other', 'recover', 'recover-both', 'recover-offline'];

const KNOWN_FAULTS: readonly [title: string, start: string, sequence: string][] = [
  ['takeover expires nothing that the dump lacks', 'archived', 'load,adopt,takeover'],
  ['a discard gives up the changes that a killed agent has archived', 'archived',
    'work,kill:44,rebuild-at,discard,switch,roll-forward'],
  ["adopt keeps the snapshot's bytes", 'archived', 'rollback-both,adopt'],
  ['a first attempt does not spoil the second', 'archived', 'load,adopt,rebuild'],
  ['an early agent hides no reused blocks', 'unarchived', 'load,agent,adopt'],
  ["adopt uses the newest kit's keys", 'rekeyed', 'load,roll-forward-gaps,policy,roll-forward'],
  ['also with a policy file', 'rekeyed-policy', 'load,roll-forward-gaps,policy,roll-forward'],
  ['an old kit is noticed', 'moved', 'rebuild-old-kit'],
  ['so is an old policy file', 'moved-policy', 'rebuild-old-kit'],
  ["rebuild follows the owner's history", 'lagging', 'rebuild-edited-kit,takeover,work'],
  ["a late roll-forward keeps users' work", 'archived', 'load,takeover,work,roll-forward'],
  ['a file that was overwritten in place gets its new version', 'archived', 'load,roll-forward'],
  ['a roll-forward keeps blocks with a later write', 'archived', 'change,load,roll-forward'],
  ['a copy without its part is not owed', 'lagging', 'agent,kill:8,rebuild-edited-kit'],
  ['adopt checks an outdated metadata device', 'archived', 'rollback-meta,agent,adopt'],
  ['no agent copies the blocks of an older data device', 'unarchived', 'rollback-data,agent'],
  ['a file stays while its copy is unreachable', 'lagging', 'rollback-data,adopt'],
  ['adopt checks files from between two rollbacks', 'archived',
    'work,rollback-data,change,rollback-data,adopt'],
  ['a rollback soon after a load is noticed', 'archived', 'load,change,adopt,rollback-data'],
  ['a discard lists a file whose blocks were overwritten', 'archived', 'load,takeover,discard'],
  ['a roll-forward keeps the changes between two rollbacks', 'archived',
    'rollback-both,change,rollback-data,roll-forward'],
  ['and those between a rollback and a dump', 'archived',
    'rollback-both,change,dump,load,roll-forward'],
  ["a repeated roll-forward lists an open tip's file that it adds again", 'moved',
    'load-offline,work,roll-forward,work,roll-forward'],
  ["a dump's file gets no record of a rebuilt file with its inode number", 'moved',
    'recover-no-dump,agent,load-offline,roll-forward'],
  ['nor does a file that a repair has removed', 'unarchived', 'recover-at,change,recover-data'],
  ['a file that a rebuild has left out stays while its copy is unreachable', 'lagging',
    'recover-no-dump,roll-forward,load-offline,roll-forward'],
  ['an abandoned load does not keep lost files in the next recovery', 'unarchived',
    'load-offline,takeover,recover-both'],
  ['nor do two', 'unarchived', 'load-offline,takeover,load-offline,takeover,recover-both'],
  ['a file that had no data in the dump stays, and is reported', 'unarchived',
    'load-offline,takeover,dump,recover-both'],
  ['so does one with which the volume was taken over', 'archived',
    'load-offline,takeover,agent,recover'],
  ['also by --keep-state', 'archived', 'load-offline,recover-keep,recover'],
  ['a roll-forward keeps a file that a rebuild with --at has never had', 'archived',
    'recover-at,rollback-both,roll-forward'],
  ['originals return after a takeover has started a new chain', 'repacked',
    'load-offline,recover-keep,takeover-other,rebuild'],
  ['and after the load of a dump has', 'repacked', 'dump,purge,recover-meta,rebuild'],
  ['originals return if a former owner has deleted them before its takeover', 'unpacked',
    'rebuild,agent,switch,repack,takeover,rebuild'],
  ['also if the other volume has an open tip', 'unpacked',
    'rebuild,work,switch,repack,takeover,rebuild'],
  ["also if they are older than the other volume's last part", 'unpacked',
    'repack,rebuild,agent,switch,takeover,rebuild'],
  ['a purged file that a rollback has brought back gets a new copy', 'repacked',
    'purge,rollback-both,recover-keep,recover-data'],
  ['also from the agent, if adopt has published nothing', 'repacked',
    'purge,rollback-both,adopt,agent,recover-data'],
  ["a tip's version stays archived if an unverified file has its bytes", 'lagging',
    'recover-meta,regain,recover'],
  ['also after an interrupted recovery', 'lagging',
    'recover-meta,kill:49,regain,agent,lose-far,roll-forward,recover-again,regain'],
  ['a late record does not prove that the blocks of an unverified file have a copy',
    'late-versions', 'load,adopt,regain,roll-forward'],
  ['a write does not hide the old version that another volume has taken from a tip', 'archived',
    'recover-at,recover-no-dump,takeover-other,change,roll-forward'],
  ['a deleted file does not return by way of the dump of an earlier state', 'rekeyed-policy',
    'rebuild-at,dump,recover-meta,takeover-other,backup,recover-data,kill:33'],
];

function newExplorer(starts = START_NAMES, steps = Object.keys(STEPS)): Explorer {
  return new Explorer({ starts, steps, kills: 3 });
}

async function enumerate(explorer: Explorer, depth: number): Promise<string[]> {
  for (let length = 0; length <= depth; length++) await explorer.enumerate(length);
  return explorer.findings.lines();
}

// The oracle accepts any refusal, so it would also accept commands that always refuse.
void t.test('the usual procedures return every file, and archive new work', async (t) => {
  for (const first of ['rebuild', 'load,roll-forward', 'load-offline,roll-forward']) {
    const explorer = newExplorer();
    const steps = [...first.split(','), 'takeover', 'work'];
    const { versions, volume } = await explorer.runSequence('archived', steps);

    t.strictSame(explorer.findings.lines(), [], first);
    t.strictSame([...volume.tree.values()].sort(), versions.protected.sort(), `${first}: files`);
  }
});

void t.test('a dump from before the first part of a rebuilt volume gets the deletions', async (t) => {
  const explorer = newExplorer();
  const { volume, status } =
    await explorer.runSequence('archived', ['rebuild-at', 'dump', 'recover-meta']);

  t.strictSame(explorer.findings.lines(), []);
  t.notOk(volume.tree.has('public'), 'it was deleted after the time of the rebuild');
  t.equal(status, 0);
});

const inosOf = ({ volume: { cluster } }: World): string[] =>
  userFiles(cluster).map(({ path, node }) => `${path} ${node.ino}`).sort();

void t.test('a rebuild reuses inode numbers only in a start without a suffix', async (t) => {
  for (const [suffix, reuses] of [['', true], ['+skip', false], ['+upgrade', false]] as const) {
    const explorer = newExplorer();
    const { volume, other } = await explorer.runSequence(`archived${suffix}`, ['rebuild']);
    const firstUnused = other?.cluster.nextIno ?? 0;

    t.strictSame(explorer.findings.lines(), []);
    t.equal(userFiles(volume.cluster).some(({ node }) => node.ino < firstUnused), reuses, suffix);
  }
});

void t.test('a second disaster follows the offline route before a new base', async (t) => {
  const original = await newExplorer().runSequence('archived', []);
  const first = await newExplorer().runSequence('archived', ['recover-offline']);
  t.strictSame(inosOf(first), inosOf(original), 'the files have kept their inode numbers');

  for (const sequence of ['recover-offline', 'dump,recover-both', 'change,recover-offline',
    'change,agent,kill:8,recover-offline', 'work,recover-offline']) {
    const explorer = newExplorer();
    const { volume } =
      await explorer.runSequence('archived', ['recover-offline', ...sequence.split(',')]);

    t.strictSame(explorer.findings.lines(), [], sequence);
    t.equal(volume.recovering, null, `${sequence}: it has ended`);
    t.equal(volume.tree.get('thesis'), 'thesis.1', `${sequence}: it has the first files`);
  }
});

void t.test('the offline route follows a disaster in the middle of a base', async (t) => {
  const original = await newExplorer().runSequence('archived', []);
  const explorer = newExplorer();
  const world = await explorer.runSequence('archived',
    ['recover-offline', 'begin-base', 'recover-offline']);

  t.strictSame(explorer.findings.lines(), []);
  t.equal(world.status, 0);
  t.strictSame(inosOf(world), inosOf(original), 'the files have kept their inode numbers');
});

void t.test('a discard gives up only the files that it lists', async (t) => {
  const explorer = newExplorer();
  const { versions } = await explorer.runSequence('archived',
    'dump,rollback-both,takeover,discard,load-offline,roll-forward'.split(','));

  t.strictSame(explorer.findings.lines(), []);
  t.strictSame(versions.protected.sort(), ['draft.1', 'erased.1', 'notes.1', 'released.1']);
});

void t.test('a dump gets the file that a late roll-forward has kept', async (t) => {
  const explorer = newExplorer();
  const { volume } = await explorer.runSequence('archived',
    ['backup', 'recover-at', 'roll-forward', 'recover-meta']);

  t.strictSame(explorer.findings.lines(), []);
  t.equal(volume.tree.get('public'), 'public.1', 'as in the volume that was lost');
});

void t.test('a roll-forward with gaps keeps both names of a renamed file', async (t) => {
  const explorer = newExplorer();
  const { mount } = await explorer.runSequence('lagging',
    ['work', 'rollback-meta', 'roll-forward', 'work']);

  t.strictSame(explorer.findings.lines(), []);
  t.equal(mount.find('final').ino, mount.find('draft').ino);
});

void t.test('the originals of a file in the quarantine return', async (t) => {
  const explorer = newExplorer();
  const world = await explorer.runSequence('repacked', ['dump', 'rollback-data', 'recover-meta']);

  t.strictSame(explorer.findings.lines(), []);
  t.equal(world.status, 4);
  t.equal(world.volume.tree.get('lab/run/results'), 'lab-run-results.1');
});

void t.test('a dump keeps its unarchived change until the archive has a newer state', async (t) => {
  const modeAfter = async (sequence: string): Promise<number> => {
    const explorer = newExplorer();
    const { mount } = await explorer.runSequence('archived', sequence.split(','));

    t.strictSame(explorer.findings.lines(), [], sequence);
    return mount.find('staff').mode & 0o777;
  };

  t.equal(await modeAfter('change,dump,recover-no-dump,load,roll-forward'), 0o700);
  t.equal(await modeAfter('change,dump,recover-no-dump,agent,load,roll-forward'), 0o755);
  t.equal(await modeAfter('change,dump,rollback-both,recover,recover-both'), 0o755);
});

/** `recover --keep-unverified` without a metadata device and a target, which then returns. */
async function withUnverified(start: string, trace?: (line: string) => void): Promise<World> {
  const world = (await startWorld(start, trace)).next();
  await beginRecovery(world, { lost: 'meta', rollback: 'catch-up', keepsUnverified: true });
  await checkCommand(world, await continueRecovery(world), true);

  const next = world.next();
  next.regainTargets();
  return next.next();
}

for (const step of ['adopt', 'roll-forward', 'recover']) {
  void t.test(`${step} checks an unverified file whose record it restores`, async (t) => {
    const world = await withUnverified('late-records');
    t.equal(world.volume.tree.get('scratch'), 'thesis.1');
    await STEPS[step]?.run(world);

    t.strictSame(world.violations, []);
    t.equal(world.volume.tree.get('scratch'), 'scratch.1');
    t.ok(isOnDevice(world, 'accounts.3'), 'a later write without a copy is kept');
  });
}

void t.test("a file's own link in the quarantine is no copy of its blocks", async (t) => {
  const world = await withUnverified('late-records');

  // A roll-forward that is killed before it replaces the file leaves this link.
  world.mount.link('accounts', `${QUARANTINE_DIR}/${world.mount.find('accounts').ino}`);
  world.commit();
  await STEPS['adopt']?.run(world);

  t.equal(world.volume.tree.get('accounts'), 'accounts.2');
  t.ok(isOnDevice(world, 'accounts.3'));
});

void t.test('a roll-forward says that it keeps a file because it is unverified', async (t) => {
  const lines: string[] = [];
  await STEPS['recover']?.run(await withUnverified('lagging', (line) => { lines.push(line); }));

  t.match(lines.filter((line) => line.includes('kept, because')), [/accounts: .* is unverified/]);
});

void t.test('changes since a rollback survive the parts of another volume', async (t) => {
  const explorer = newExplorer();
  const { mount } = await explorer.runSequence('archived',
    ['rollback-both', 'work', 'recover-both', 'switch', 'recover']);

  t.strictSame(explorer.findings.lines(), []);
  t.equal(mount.find('staff').mode & 0o777, 0o700);
});

void t.test('a rebuild omits a purged file that a volume has kept without its data', async (t) => {
  const explorer = newExplorer();
  await explorer.runSequence('repacked',
    ['recover-both', 'purge', 'load-offline', 'lose-far', 'recover-keep']);

  t.strictSame(explorer.findings.lines(), []);
});

// The number of writes before the policy is stored can change, so this kills after each of them.
void t.test('released files stay readable if adopt is killed as it drops a target', async (t) => {
  const explorer = newExplorer();
  for (let point = 1; point <= 12; point++) {
    await explorer.runSequence('moved', ['rollback-both', 'adopt', `kill:${point}`]);
  }
  t.strictSame(explorer.findings.lines(), []);
});

for (const [title, start, sequence] of KNOWN_FAULTS) {
  void t.test(title, async (t) => {
    const explorer = newExplorer();
    await explorer.runSequence(start, sequence.split(','));
    t.strictSame(explorer.findings.lines(), []);
  });
}

// To save time, the default run has only chosen sequences from these starts.
const NIGHTLY_STARTS = ['moved-policy', 'rekeyed-policy', 'unpacked', 'repacked'];

for (const start of START_NAMES.filter((name) => nightly() || !NIGHTLY_STARTS.includes(name))) {
  const depth = nightly() ? 2 : 1;

  void t.test(`all sequences of up to ${depth} steps from '${start}'`, async (t) => {
    t.strictSame(await enumerate(newExplorer([start]), depth), []);
  });
}

if (nightly()) {
  void t.test('all sequences of up to 3 main steps', async (t) => {
    t.strictSame(await enumerate(newExplorer(START_NAMES, MAIN_STEPS), 3), []);
  });
}

void t.test('random longer sequences', SEEDED, async (t) => {
  for (const seed of SEEDS) {
    const explorer = newExplorer(VARIANT_NAMES);
    await explorer.runRandom(seed, RANDOM_LENGTH);
    t.strictSame(explorer.findings.lines(), [], `seed ${seed}`);
  }
});
