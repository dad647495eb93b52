/**
 * What an administrator sees on real mounts: `watch` beside idle and read-only mounts, a feed that
 * a stopped daemon holds back, and requests that wait for offline data.
 */
import * as fs from 'node:fs';
import { isDeepStrictEqual } from 'node:util';
import t from 'tap';
import { ClusterMounts } from '../lib/clustermounts.js';
import { sh, skipWithoutFuse } from '../lib/mounted.js';
import { until } from '../lib/until.js';

interface Finding {
  check: string;
  level: string;
  text: string;
}

void t.test('the feed and its diagnostics', { skip: skipWithoutFuse() }, async (t) => {
  const cluster = await ClusterMounts.make('feed', { members: 1, clients: 2 });
  t.teardown(() => cluster.end());
  const [leader, writer, standby] = [cluster.node(0), cluster.node(1), cluster.node(2)];
  await leader.mount();
  await writer.mount();
  await standby.mount('ro');
  sh(`mount -i -o remount,ro ${leader.p()}`);
  /** The second transaction is later than those of the other mounts. */
  const write = (name: string): void => {
    sh(`echo x > first; sync .; echo data > ${name}; sync .`, writer.p());
  };
  const isListed = async (name: string): Promise<boolean> =>
    (await writer.must('watch', '-p', writer.p())).includes(`"${name}"`);
  const doctor = async (check: string): Promise<Finding[]> => {
    const { out } = await writer.scoutfs('doctor', '--json', writer.p());
    return (JSON.parse(out) as { findings: Finding[] }).findings
      .filter((f) => f.check === check && f.level !== 'ok');
  };

  write('film');
  await until(() => isListed('film'), 'the file is listed beside idle mounts');
  t.ok(standby.counter('trans_commit_timer') > 0, 'the read-only mount has committed');

  standby.stop();
  write('later');
  await until(async () => (await doctor('change feed')).some((f) => f.text.includes(standby.rid)),
    'doctor on a mount that is not the leader names the stopped mount');
  t.notOk(await isListed('later'), 'the feed is held back');
  standby.resume();
  await until(() => isListed('later'), 'the feed continues');
  await until(async () => (await doctor('change feed')).length === 0, 'doctor is satisfied');

  const [film, copy] = [writer.p('film'), `${writer.p()}.copy`];
  fs.copyFileSync(film, copy);
  const version = (await writer.must('stat', '-s', 'data_version', film)).trim();
  await writer.must('release', '-V', version, film);
  const read = fs.promises.readFile(film, 'utf8');
  const wait = `ino ${fs.statSync(film).ino} iblock 0 ops read requests 1`;
  await until(async () => (await writer.must('cluster', writer.p())).includes(wait),
    'scoutfs cluster shows the request');
  // The list also has the requests of a periodic commit while one is in flight.
  await until(async () => isDeepStrictEqual(await writer.waits(), [`offline ${wait}`]),
    'the read is the only pending operation');
  t.match(await doctor('waits'), [{ level: 'note', text: `for offline data: ${wait}` }]);
  await writer.must('stage', '-V', version, copy, film);
  t.equal(await read, 'data\n');
  t.strictSame(await doctor('waits'), []);
  await cluster.umountAll();
  t.strictSame(await cluster.check(), []);
});
