/**
 * The policy is enforced: data reaches the targets of its rule and no others, and a policy
 * that would not protect the volume is refused or causes a warning.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { SafetyRig, TIMEOUT_MS } from '../safety_rig.js';
import { Rig, sh, skipWithoutFuse } from '../../lib/mounted.js';

const OPTIONS = { skip: skipWithoutFuse(), timeout: TIMEOUT_MS };
t.setTimeout(TIMEOUT_MS);

/** Runs `work` with a second mount of a volume, whose daemon is recorded in `host.run`. */
function withSecondMount(rig: Rig, host: Rig, work: (dir: string) => void): void {
  const dir = join(rig.dir, 'second');
  fs.mkdirSync(dir, { recursive: true });
  host.must('mount', '--log', rig.log, '-o', `metadev_path=${rig.meta}`, rig.data, dir);
  try {
    work(dir);
  } finally {
    host.must('umount', dir);
  }
}

t.test('only moved files get the copies of their new rule', OPTIONS, async (t) => {
  const rig = await SafetyRig.start(t, ['near', 'cloud'], `after: 0s\nrules:
    - {match: private/, copies: [near]}
    - {match: scratch/, copies: []}
    - {copies: [near, cloud]}`);
  rig.sh(`mkdir -p private scratch/job/deep results; seq 100000 >scratch/job/deep/output
    echo must not leave the site >private/patients; echo for everybody >private/paper`);
  rig.mustArchive('run', '--once');
  rig.mustArchive('release', rig.file('private'));

  await t.test('a file leaves a container that another target must not get', async (t) => {
    rig.sh('mv private/paper paper');
    rig.mustArchive('run', '--once');
    t.equal(rig.containersWith('cloud', 'for everybody').length, 1);
    t.strictSame(rig.containersWith('cloud', 'must not leave'), []);
    t.strictSame(rig.mustArchive('ls', rig.file('private/patients'))['copies'], ['near']);
    t.equal(rig.without('near', () => rig.read('paper')), 'for everybody\n');
  });

  await t.test('a directory leaves a rule without copies', async (t) => {
    rig.sh('mv scratch/job results');
    t.match(rig.mustArchive('status'), { uncopied: { files: 1 } });
    rig.mustArchive('run', '--once');
    t.hasStrict(rig.mustArchive('ls', rig.file('results/job/deep/output')),
      { archive: 'copied', copies: ['near', 'cloud'] });
    t.match(rig.mustArchive('status'), { uncopied: { files: 0 } });
  });
});

t.test('a folder, keys file or program on the same volume is refused', OPTIONS, async (t) => {
  const [rig, other] = [await SafetyRig.mounted(t), await SafetyRig.mounted(t)];
  const refused = (folder: string, ...command: string[]): void => {
    fs.writeFileSync(rig.policy, `targets: {near: {folder: "${folder}"}}`);
    const { status, err } = rig.archive(...command, rig.policy);
    t.strictSame([status, err.includes(`${folder} is inside the volume`)], [1, true],
      `${command.join(' ')}: ${folder.replace(rig.dir, '')}`);
  };
  const refusedFile = (path: string, command: string, key: string): void => {
    const s3 = key === 'keys' ? 's3: "http://127.0.0.1:1/bucket", region: x, ' : '';
    fs.writeFileSync(rig.policy, `targets: {far: {${s3}${key}: "${rig.path(path)}"}}`);
    t.match(rig.archive(command, rig.policy),
      { status: 1, err: `${rig.path(path)} would be lost with the volume` }, `${key}: ${path}`);
  };
  withSecondMount(rig, rig, (second) => {
    refused(`${second}/copies`, 'rebuild');
    sh(`set -e; mkdir mnt/sub bound; mount --bind second/sub bound
      ln -s second/sub link; ln -s second/not/yet dangling`, rig.dir);
    try {
      for (const folder of ['mnt/a/b/c', 'second', 'second/copies', 'second/a/b/c', 'bound/copies',
        'link/copies', 'dangling']) {
        refused(rig.path(folder), 'init');
      }
      refusedFile('bound/keys', 'init', 'keys');
      refusedFile('link/program', 'init', 'command');
    } finally {
      sh('umount -i bound', rig.dir);
    }
    t.strictSame(fs.readdirSync(rig.mnt, { recursive: true }), ['sub'], 'nothing was created');
    t.notOk(fs.existsSync(`${rig.mnt}/.scoutfs-archive`), 'no state was created');
    rig.mustArchive('init', rig.policyOf(['near']));
    refused(`${second}/copies`, 'policy');
    refused(`${second}/copies`, 'policy', '--dry-run');
    refusedFile('second/keys', 'policy', 'keys');
  });
  // Like a mount of the kernel module, this one has no record in the command's run directory.
  const container = new Rig('container');
  t.teardown(() => { container.end(); });
  withSecondMount(rig, container, (second) => { refused(`${second}/copies`, 'policy'); });

  fs.writeFileSync(rig.policy, `targets: {far: {folder: "${other.file('copies')}"}}`);
  t.equal(rig.archive('policy', rig.policy).status, 0, 'another volume is accepted');
  const pid = other.daemonPid;
  process.kill(pid, 'SIGSTOP');
  try {
    const rules = `rules: [{match: "${other.mnt}/x/", copies: []}, {copies: [near]}]`;
    t.match(rig.archive('policy', '--dry-run', rig.policyOf(['near'], rules)),
      { status: 1, err: /starts with the mount point/ }, 'a hung mount without a target is not accessed');
  } finally {
    process.kill(pid, 'SIGCONT');
  }
});

t.test('a pattern that would never match is refused, unless it is in use', OPTIONS, async (t) => {
  const rig = await SafetyRig.mounted(t);
  const policyWith = (pattern: string, more = ''): string => rig.policyOf(['near'],
    `rules: [{match: "${pattern}", copies: [near], release: never}, {copies: [near]}]\n${more}`);
  const refused = (err: RegExp, ...command: string[]): void => {
    t.match(rig.archive(...command), { status: 1, err });
  };
  const warnings = (pattern: string, ...command: string[]): string[] => {
    const { status, err, json } = rig.archive(...command, policyWith(pattern));
    const found = json['warnings'] as string[];
    t.strictSame([status, err], [0, found.map((text) => `scoutfs: warning: ${text}\n`).join('')]);
    return found;
  };
  const mountPoint = /pattern '.*' starts with the mount point .* write 'index\/\*\*'\n$/;
  refused(mountPoint, 'policy', '--dry-run', policyWith(`${rig.mnt}/index/**`));
  refused(mountPoint, 'init', rig.policy);
  rig.mustArchive('init', policyWith('index', 'after: 0s'));
  withSecondMount(rig, rig, (second) => {
    refused(mountPoint, 'policy', policyWith(`${second}/index/**`));
  });
  refused(/after \(31d\) is longer than keep \(30d\)/, 'policy', policyWith('index', 'after: 31d'));

  rig.sh('mkdir index other; seq 1000 >index/db');
  refused(/pattern 'other' names the directory .* write 'other\/'/, 'policy', policyWith('other'));
  t.match(warnings('index', 'policy'), [/pattern 'index' names the directory .* write 'index\/'/]);
  rig.mustArchive('adopt', rig.policy);
  t.match(warnings('**/index', 'policy'), [/names the directory 'index'/]);

  t.strictSame(warnings('index/**', 'policy'), []);
  rig.mustArchive('copy', rig.file('index/db'));
  t.equal(rig.archive('release', rig.file('index/db')).status, 1);
  t.equal(rig.isOffline('index/db'), false, 'the corrected rule keeps the file online');
});
