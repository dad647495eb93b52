/** A rule applies to a name in every Unicode spelling, and takes no file's last copy away. */
import t from 'tap';
import { DAY_MS } from '../../host/archiver/tuning.js';
import { put } from './restore/site.js';
import { AT_ONCE, Scene, bytesOf } from './scene.js';

/** In UTF-8: the simulation has one character for each byte of a name. */
const [COMPOSED, DECOMPOSED] = ['B\xc3\xbcro', 'Bu\xcc\x88ro'];

const policyWith = (copies: string): string => `${AT_ONCE}keep: 1d
targets: {near: {folder: /n}, far: {folder: /f}}
rules: [{match: "**/B\u00fcro", copies: [${copies}]}, {copies: [far]}]`;

void t.test('neither spelling leaves the site', async (t) => {
  const s = await Scene.start(policyWith('near'));
  await put(s.mount, { [`linux/${COMPOSED}`]: 'a', [`mac/${DECOMPOSED}`]: 'b' });
  await s.once();

  t.not(s.containers(s.near).length, 0);
  t.strictSame(s.containers(s.far), []);
});

for (const copies of ['near', '']) {
  void t.test(`a released file survives its move under 'copies: [${copies}]'`, async (t) => {
    // Like an upgrade, a rename changes the rule of a file without a change of the policy.
    const s = await Scene.start(policyWith(copies));
    await s.write('file');
    await s.once();
    await s.once();
    t.strictSame(s.offline('file'), ['file']);
    s.mount.rename('file', DECOMPOSED);

    for (let round = 0; round < 3; round++) {
      await s.once();
      await s.clock.advance(8 * DAY_MS);
    }
    s.agent();
    t.strictSame(await s.read(DECOMPOSED), bytesOf('file'));
  });
}
