/** The restart state of the oldest supported release opens whole, and any other state is refused. */
import { closeSync, openSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { openFuseDevice } from '../../host/env/fuse/device.js';
import { saveClient } from '../../host/super/restart/client_state.js';
import { restoreUnstarted } from '../../host/super/restart/rehearsal.js';
import { decodeState, descriptorsOf, encodeState } from '../../host/super/restart/state.js';
import { repoDir } from '../lib/shared.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import { SimWorld } from '../lib/simworld.js';

const FIXTURE = join(repoDir, 'test/fixtures/restart/state-0.7.0.json');
const TEXT = readFileSync(FIXTURE, 'utf8');
const changed = (sections: object) =>
  JSON.stringify({ ...JSON.parse(TEXT) as object, ...sections });

t.test('the state of release 0.7.0 is restored whole', async (t) => {
  const world = new SimWorld(1);
  const m = await world.run(SimMount.start(world.host(1), await simVolume(world),
    { options: 'relatime' }));
  const state = decodeState(TEXT);
  t.strictSame(descriptorsOf(state), [45, 34, 31, 29, 30]);

  const { client, session, control } = restoreUnstarted(m.process.env, m.client.vol, null, state);

  // A control file gets its former number when the mount adds it.
  for (const [path] of state.control.tree.inos.slice(1)) control['tree'].addDir(path.slice(1));

  // Carried requests are parked only once the session serves.
  const channel = { ...session.save().channel, requests: session['channel']['inherited'] };
  const saved = encodeState({
    ...state,
    client: saveClient(client),
    session: { ...session.save(), channel },
    control: { ...control.save(), fuse: state.control.fuse },
  });
  // These two keys only made the predecessors of 0.7.0 refuse the state.
  const whole: unknown = JSON.parse(TEXT, (key, value: unknown) =>
    (['nfs_write_handles', 'nfsWriters'].includes(key) ? undefined : value));
  t.strictSame(JSON.parse(saved), whole);
});

t.test('a successor reads no request before it serves', (t) => {
  const fd = openSync(FIXTURE, 'r');
  t.teardown(() => { closeSync(fd); });

  openFuseDevice(fd).catchUp?.();
  t.equal(readFileSync(fd, 'utf8').length, TEXT.length);
  t.end();
});

t.test('another version or other sections need an unmount', (t) => {
  t.throws(() => decodeState(changed({ version: 2 })), /has version 2.*needs an unmount/);
  t.throws(() => decodeState(changed({ leases: [] })), /'leases'.* is unknown/);
  t.throws(() => decodeState(changed({ session: undefined })), /'session'.* is missing/);
  t.end();
});
