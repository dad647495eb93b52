/** `stage` as a user, `restore` and a refill request all their cold containers, in their tier. */
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import * as fs from 'node:fs';
import t from 'tap';
import { skipWithoutFuse } from '../../lib/mounted.js';
import { programPath } from '../../lib/shared.js';
import { until } from '../../lib/until.js';
import { MOCK_KEY_ID, MOCK_SECRET, MockS3 } from '../mock_s3.js';
import { SafetyRig, TIMEOUT_MS } from '../safety_rig.js';

const NOBODY = 65534;
/** More than a user reads at once. A sparse file has a container for each run of data. */
const FILES = 5;
const CONTAINERS = 2 * FILES;

void t.test('cold copies', { skip: skipWithoutFuse(), timeout: TIMEOUT_MS }, async (t) => {
  const s3 = await new MockS3().start();
  const children: ReturnType<typeof spawn>[] = [];
  const rig = await SafetyRig.mounted(t);
  t.teardown(() => {
    for (const child of children) child.kill('SIGKILL');
    s3.stop();
  });
  // The server runs in this process, so the commands must not block it.
  const archive = async (uid: number, ...args: string[]): Promise<unknown> => {
    const child = spawn(process.execPath, [programPath('scoutfs'), 'archive', ...args], {
      cwd: rig.mnt, env: rig.env, uid, gid: uid, stdio: 'ignore' });
    children.push(child);
    return (await once(child, 'exit'))[0];
  };
  const requests: string[] = [];
  s3.fault = ({ op, body }, serve) => {
    if (op === 'RestoreObject') requests.push(body.toString().replace(/(<.*?>)+/g, ' ').trim());
    return serve();
  };
  const expectRequests = (text: string, then: 'none' | 'done'): void => {
    t.strictSame(requests.splice(0), Array<string>(CONTAINERS).fill(text));
    for (const object of s3.objects.values()) if (object.restore !== 'none') object.restore = then;
  };
  fs.chmodSync(rig.dir, 0o755);
  fs.writeFileSync(rig.path('keys'),
    `aws_access_key_id = ${MOCK_KEY_ID}\naws_secret_access_key = ${MOCK_SECRET}\n`,
    { mode: 0o600 });
  const far = `{s3: "http://127.0.0.1:${s3.port}/bucket", keys: ${rig.path('keys')}, limit: 1M, `
    + 'class: GLACIER, thaw: {tier: expedited, repair_tier: bulk, days: 3}}';
  rig.writePolicy({ far });
  rig.sh(`mkdir d
    for i in $(seq ${FILES}); do echo >d/$i; truncate -s 2G d/$i; echo >>d/$i; done`);
  for (const args of [['init', rig.policy], ['copy', 'd'], ['release', 'd']]) {
    t.equal(await archive(0, ...args), 0, args.join(' '));
  }

  await archive(0, 'restore', 'd', '--to', rig.path('restored'));
  expectRequests('3 Expedited', 'none');

  await rig.withAgent(async () => {
    const allRequested = (): Promise<unknown> =>
      until(() => requests.length >= CONTAINERS, 'all containers are requested', 180_000);
    const staged = archive(NOBODY, 'stage', 'd');
    await allRequested();
    expectRequests('3 Expedited', 'done');
    t.equal(await staged, 0);

    t.equal(await archive(0, 'release', 'd'), 0);
    for (const object of s3.objects.values()) object.restore = 'none';
    rig.writePolicy({ far, near: rig.folder('near') });
    t.equal(await archive(0, 'policy', rig.policy), 0);
    await allRequested();
    expectRequests('3 Bulk', 'none');
  });
});
