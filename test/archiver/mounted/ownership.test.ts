/** Drills, clones, takeovers and a shorter `keep`, with the real commands. */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { freePort, sh, skipWithoutFuse } from '../../lib/mounted.js';
import { until } from '../../lib/until.js';
import { ArchiveRig } from '../catalogue/rig.js';

const options = { skip: skipWithoutFuse(), timeout: 600_000 };
t.setTimeout(options.timeout);

t.test('one archive and two volumes', options, async (t) => {
  const [live, other] = [new ArchiveRig('owner'), new ArchiveRig('heir')];
  t.teardown(() => { for (const rig of [other, live]) rig.end(); });
  const objects = (): string => sh('find near -type f | sort', live.dir);
  await live.wipe();
  live.writePolicy({ near: live.folder('near') });
  live.mustArchive('init', live.policy);
  fs.writeFileSync(join(live.mnt, 'a'), 'data');
  live.mustArchive('run', '--once');

  await other.wipe();
  const before = objects();
  t.match(other.mustArchive('rebuild', '--drill', live.policy), { owner: { owned: false } });
  other.mustArchive('stage', other.mnt);
  t.match(other.archive('run', '--once'), { status: 1, err: /--drill/ });
  t.equal(sh('cat a', other.mnt), 'data');
  t.match(other.mustArchive('release', other.mnt), { files: 1 });
  t.match(other.mustArchive('verify'), { good: 1, catalogue: { corrupt: 0 } });
  t.equal(objects(), before);

  await other.wipe();
  await live.withAgent(async () => {
    await until(() => objects().includes('.900000.'), 'the lease');
    t.match(other.mustArchive('rebuild', live.policy), { owner: { reason: /has a lease/ } });
    t.match(other.archive('takeover'), { status: 1, err: /--force/ });
  });
  t.match(other.mustArchive('status'), { owner: { owned: true, interim: true } },
    'the host sees that its agent was killed');
  t.match(other.mustArchive('takeover'), { changed: true });
  t.match(live.archive('run', '--once'), { status: 1, err: /take the archive back/ });
  live.mustArchive('takeover');

  fs.appendFileSync(live.policy, 'keep: 2d\n');
  t.match(live.archive('policy', live.policy), { status: 0, err: /from 30.0 d to 2.0 d[^]*--confirm/ });
  t.match(live.mustArchive('status'), { keep_hold: { keep_ms: 30 * 86_400_000 } });
  live.mustArchive('policy', '--confirm');
  t.equal(live.mustArchive('status')['keep_hold'], null);

  live.umount();
  live.must('change-quorum-config', '--offline', '--copy', '-Q', `0,127.0.0.1,${await freePort()}`,
    live.meta);
  live.mount();
  t.match(live.archive('run', '--once'), { status: 1, err: /is a clone/ });
  live.mustArchive('takeover');
  live.mustArchive('run', '--once');
});
