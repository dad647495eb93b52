/** One user's mass recall delays another user's single read by at most the transfers in flight. */
import t from 'tap';
import { MINUTE_MS } from '../../../host/archiver/tuning.js';
import { CHUNK, Host, SEGMENT, request, slowSite } from '../recall_site.js';
import { bytesOf } from '../scene.js';
import { numbered, sized } from './fair_site.js';
import { ALICE, BOB } from './in_process.js';

const PARALLEL = 3;
const POLICY = `targets: {far: {folder: /f, parallel: ${PARALLEL}}}\n`
  + 'rules: [{match: kept, copies: []}, {copies: [far]}]\n';
const MASS = numbered('a', 40);
const KEPT_BYTES = 4 * SEGMENT;
/** The space beside a file that is never released. */
const ROOM = { ample: Infinity, 'short of space': SEGMENT + CHUNK };

for (const recall of ['blocked readers', 'a request']) {
  for (const [device, roomBytes] of Object.entries(ROOM)) {
    for (const [massBytes, bytes] of [[5 * CHUNK, CHUNK], [5 * CHUNK, SEGMENT], [2 * CHUNK, SEGMENT]]) {
      void t.test(`${recall} of ${massBytes}, a read of ${bytes}, ${device}`, async (t) => {
        const { s, sent } = await slowSite({ ...sized(MASS, massBytes), ...sized(['b'], bytes) }, POLICY);
        await s.mount.write('kept', bytesOf('kept', KEPT_BYTES));
        if (roomBytes < Infinity) s.cluster.capacityBytes = KEPT_BYTES + roomBytes;
        s.mount.find('b').uid = BOB.uid;
        for (const name of MASS) s.mount.find(name).uid = ALICE.uid;

        const host = new Host(s);
        if (recall === 'a request') await request(s, ALICE, ...MASS);
        else for (const name of MASS) void host.read(name, ALICE);
        await s.clock.advance(12_500);

        // Counts the requests that the target gets before Bob's.
        const [before, { onStep }, contents] = [sent.gets, s.far, bytesOf('b', bytes)];
        let overtaking = Infinity;
        s.far.onStep = (step) => {
          const isBobs = s.far.objects.get(step.key)?.bytes.includes(contents) === true;
          if (isBobs && step.op === 'get') overtaking = Math.min(overtaking, sent.gets - before);
          return onStep?.(step);
        };
        t.strictSame(await s.clock.until(host.read('b', BOB), 10 * MINUTE_MS), contents);
        t.ok(overtaking <= PARALLEL, `${overtaking} transfers have started before it`);
      });
    }
  }
}
