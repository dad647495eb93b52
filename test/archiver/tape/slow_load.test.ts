/** A tape program can take minutes to say that it lacks a container, which is no stall. */
import t from 'tap';
import { verifyTapeIndexes } from '../../../host/archiver/store/verify_cached.js';
import { MINUTE_MS } from '../../../host/archiver/tuning.js';
import { Scene } from '../scene.js';

void t.test('the drill waits for the load of a cartridge beside another target', async (t) => {
  const s = await Scene.start('targets: {near: {command: /n, sequential: true}, far: {folder: /f}}');
  s.near.onStep = ({ op, key }) =>
    (op === 'stat' && key.startsWith('c/') ? s.clock.sleep(MINUTE_MS) : undefined);
  t.strictSame(await s.with(verifyTapeIndexes), []);
});
