/** A writer that drains the changes up to a seq ends, even if another one has passed that seq. */
import t from 'tap';
import { ONE, ON_DEMAND, Scene } from '../scene.js';

void t.test('later changes that another writer has left are no reason to continue', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.write('first');
  await s.once();
  s.cluster.commitAll();
  const { committedSeq } = s.cluster;

  for (let i = 0; i < 20; i++) s.mount.mkdir(`dir${i}`);
  s.cluster.commitAll();

  await s.with(async ({ catalogue, volume }) => {
    Object.assign(catalogue['d'], { limits: { inodes: 4 } });
    t.match(await catalogue.write(), { more: true }, 'one writer stops among the new changes');

    const stat = volume.stat.bind(volume);
    volume.stat = async () => ({ ...await stat(), committedSeq });
    // A prepared directory gets a line in every part.
    t.match(await catalogue.write({ prepared: new Map([[1, null]]) }), { parts: 1, more: false });
  });
});
