/**
 * The recovery kit and the dumps on the targets, through the command line: an encrypted Garage
 * bucket and a plain directory. A "blank host" has lost both devices, the policy and all key files.
 */
import { spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import t from 'tap';
import type { Test } from 'tap';
import { GARAGE_SECRET, skipWithoutGarage, startGarage } from '../../lib/garage.js';
import { skipWithoutFuse } from '../../lib/mounted.js';
import { until } from '../../lib/until.js';
import { KEYS } from '../codec_rig.js';
import { SafetyRig, TIMEOUT_MS, numbers } from '../safety_rig.js';
import { sampleReport } from '../sample_report.js';

const skip = skipWithoutFuse() || skipWithoutGarage();
const [NODE, OFFLINE] = KEYS;
const PRIVATE = { mode: 0o600 };
t.setTimeout(TIMEOUT_MS);

function dump(rig: SafetyRig): { status: number | null; states: string[] } {
  const { status, out } = rig.scoutfs('dump-metadata', '--online', '--upload', '--json', rig.meta,
    rig.path('local.dump'));
  const { uploads } = JSON.parse(out) as { uploads: { state: string }[] };
  return { status, states: uploads.map(({ state }) => state) };
}

const doctor = (rig: SafetyRig): string => rig.scoutfs('doctor', rig.mnt).out;

async function protect(t: Test, rig: SafetyRig, kit: string): Promise<void> {
  t.strictSame(dump(rig), { status: 3, states: [] }, 'a volume without an archive');
  t.match(doctor(rig), /dump was not uploaded to any target/);
  rig.mustArchive('init', '--no-encrypt', rig.policy);
  rig.sh('seq 9000 >file');
  rig.mustArchive('run', '--once');
  t.match(rig.archive('kit', rig.file('kit')), { status: 1, err: /lost with the volume/ });
  fs.writeFileSync(rig.path('etc/offline'), OFFLINE.identity);
  rig.mustArchive('kit', kit, '--identity', rig.path('etc/offline'));
  t.match(rig.archive('kit', `${kit}2`).err, `lacks the identity of ${OFFLINE.recipient}`);
  fs.appendFileSync(rig.policy, 'keep: 60d\n');
  t.match(rig.archive('policy', rig.policy).err, /recovery kit is outdated, because the policy/);
  rig.mustArchive('kit', kit);
  t.strictSame(rig.problems(), []);
  const stale = JSON.stringify(sampleReport({ kitSec: null, recoveryPointSec: 77 }));
  rig.sh(`echo '${stale}' | tee '${rig.env['SCOUTFS_RUN_DIR'] ?? ''}'/f.*/archive_agent`);
  t.match(rig.scoutfs('doctor', '--json', rig.mnt).out, /"recovery_point_sec": ?77/,
    "doctor finds a kit that the agent's report lacks");
  fs.appendFileSync(rig.path('etc/id'), `\n${KEYS[2].identity}\n`);
  t.match(rig.problems(), [/recovery kit is outdated, because a target's key/]);
  const full = fs.openSync('/dev/full', 'w');
  t.not(spawnSync(process.execPath, [rig.program, 'archive', 'kit', '-p', rig.mnt, '-'],
    { env: rig.env, stdio: ['ignore', full, 'ignore'] }).status, 0);
  fs.closeSync(full);
  t.match(rig.problems(), [/recovery kit is outdated/], 'a failed write is not recorded');
  await rig.withAgent(async () => {
    await until(() => doctor(rig).includes('recovery kit is outdated'), "doctor's warning");
    rig.mustArchive('kit', kit);
    t.notMatch(doctor(rig), 'recovery kit is outdated', 'a new kit ends the warning at once');
  });
  t.strictSame(dump(rig), { status: 0, states: ['stored', 'stored'] });
  t.notMatch(doctor(rig), /not uploaded/);
  // The name of a dump has whole seconds.
  await sleep(1000);
  t.strictSame(rig.without('near', () => dump(rig)), { status: 3, states: ['stored', 'failed'] });
  t.match(doctor(rig), /dump was not uploaded to target near/);
  rig.sh('seq 5 >later');
  rig.mustArchive('run', '--once');
}

t.test('the kit alone brings the files back', { skip, timeout: TIMEOUT_MS }, async (t) => {
  const garage = await startGarage();
  t.teardown(() => garage.stop());
  const rig = await SafetyRig.mounted(t);
  const [etc, kit, fetched] = [rig.path('etc'), rig.path('kit'), rig.path('fetched.dump')];
  fs.mkdirSync(etc);
  fs.writeFileSync(`${etc}/keys`, fs.readFileSync(garage.keysFile), PRIVATE);
  fs.writeFileSync(`${etc}/id`, NODE.identity, PRIVATE);
  const far = garage.target('kit').replace(garage.keysFile, `${etc}/keys`).replace('}',
    `, identity: ${etc}/id, encrypt: [${NODE.recipient}, ${OFFLINE.recipient}]}`);
  rig.writePolicy({ far, near: rig.folder('near') });
  await protect(t, rig, kit);
  const { ino } = fs.statSync(rig.file('file'));
  await rig.wipe();
  for (const path of [etc, rig.policy]) fs.rmSync(path, { recursive: true });

  t.equal(rig.scoutfs('archive', 'kit', '--check', kit).status, 0);
  t.equal(rig.without('near', () => rig.scoutfs('archive', 'kit', '--check', kit)).status, 1);
  t.match(rig.must('archive', 'dumps', '--policy', kit), /\.dump +far, near\n.*\.dump +far\n$/);
  t.match(rig.archive('init', kit), { status: 1, err: /is a recovery kit/ });

  fs.rmSync(rig.path('near'), { recursive: true });
  fs.writeFileSync(kit, fs.readFileSync(kit, 'utf8').replace(/^\| +near: .*\n/m, '')
    .replace('far, near', 'far').replace(/^sha256: .*/m, 'sha256: edited'));
  rig.must('archive', 'restore', '--policy', kit, '--to', rig.path('out'), 'file');
  t.equal(fs.readFileSync(rig.path('out'), 'utf8'), numbers(9000));
  rig.must('archive', 'dumps', '--policy', kit, '--fetch', 'latest', '--to', fetched);
  t.ok(fs.readFileSync(fetched).equals(fs.readFileSync(rig.path('local.dump'))));
  t.match(rig.archive('dumps', '--policy', kit, '--fetch', 'latest', '--to', kit),
    { status: 1, err: /already exists/ });
  t.notOk(fs.existsSync(etc), 'commands that only read leave no key on the host');

  const rebuilt = rig.scoutfs('archive', 'rebuild', '--drill', '-p', rig.mnt, kit);
  t.equal(rebuilt.status, 0, rebuilt.err);
  t.notMatch(rebuilt.out + rebuilt.err, new RegExp(`AGE-SECRET|${GARAGE_SECRET}`));
  t.equal(await rig.withAgent(() => fs.promises.readFile(rig.file('file'), 'utf8')), numbers(9000));
  t.notMatch(fs.readFileSync(`${etc}/id`, 'utf8'), OFFLINE.identity);
  t.strictSame(dump(rig), { status: 0, states: ['skipped'] }, 'a drill uploads nothing');

  rig.umount();
  fs.rmSync(etc, { recursive: true });
  rig.must('load-metadata', '--offline', '--force', fetched, rig.meta, rig.data);
  rig.mount();
  const adopted = rig.archive('adopt', '--roll-forward', '--allow-gaps', kit);
  t.match(adopted.json, { owner: { owned: true } }, adopted.err);
  t.equal(fs.statSync(rig.file('file')).ino, ino);
  t.strictSame([rig.read('file'), rig.read('later')], [numbers(9000), numbers(5)]);
});
