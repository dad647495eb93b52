/** What users must not get: a target's error. */
import t from 'tap';
import { FAILED } from '../../../host/archiver/state/record.js';
import { markFailed } from '../../../host/archiver/store/inspect.js';
import { TargetError } from '../../../host/archiver/targets/target.js';
import { MINUTE_MS } from '../../../host/archiver/tuning.js';
import { encodeJson } from '../../../host/observe/archive/stored.js';
import { makeLog } from '../../../host/observe/log.js';
import type { Scene } from '../scene.js';
import { AT_ONCE, ONE, ON_DEMAND } from '../scene.js';
import { archived, failing } from '../scene_steps.js';
import { ALICE, TestServer } from './in_process.js';

const ERROR = 'target near: /private/c/1.tar is truncated';

async function markOf(s: Scene): Promise<string> {
  await using file = await s.mount.volume().open(s.mount.find('a').ino);
  return String(await file?.getXattr(FAILED));
}

void t.test("a failure mark has no target's error", async (t) => {
  const s = await archived(ONE + AT_ONCE);
  const error = new TargetError('refused', 'near', '/private');
  await s.with((ctx) => markFailed(ctx, s.mount.find('a').ino, 'stage', error));
  t.match(await markOf(s), /"reason":"target near failed on host \S+ \(refused\)"/);

  s.mount.setXattr('a', FAILED, encodeJson({ step: 'stage', reason: ERROR, at: 0, version: '1' }));
  for (const key of s.containers()) s.near.objects.delete(key);
  await s.once();
  t.match(await markOf(s), /"reason":"target near failed[^/]*$/, 'the retry redacts an earlier mark');
});

void t.test("a user's release reports an error of the volume", async (t) => {
  const s = await archived(ONE + ON_DEMAND);
  s.mount.find('a').uid = ALICE.uid;
  const logged: string[] = [];
  const server = TestServer.withAgent({ ...s.effects(failing(s, 'a', 'release', 'EIO')),
    log: makeLog('warn', (_, text) => { logged.push(text); }) });

  const request = { kind: 'release', inos: [s.mount.find('a').ino] };
  t.match(await s.clock.until(server.replies(ALICE, request), 10 * MINUTE_MS),
    [{ results: [{ reason: /injected EIO/ }] }]);
  t.match(await markOf(s), /injected EIO/);
  t.match(logged.join(), /injected EIO/);
});
