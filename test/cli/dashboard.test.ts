/**
 * The dashboard without mounts: turning counters into charts, access control, and escaping of user
 * and peer names.
 */
import t from 'tap';
import { Feed } from '../../host/admin/dashboard/feed.js';
import { Pages } from '../../host/admin/dashboard/pages.js';
import { PAGE_DIR } from '../../host/cli/commands/dashboard.js';
import { TrackLog, changeBetween, quantile, together } from '../../host/admin/dashboard/track.js';
import type { Reading } from '../../host/admin/dashboard/track.js';
import { realClock } from '../../host/env/clock.js';
import type { MountInfo } from '../../host/env/os/rundir.js';
import { OP_KINDS, OpTimes } from '../../host/observe/op_times.js';
import type { MetricValues } from '../../host/super/metrics/table.js';
import { Browser, skipWithoutBrowser } from '../lib/browser.js';

const GIB = 1024 ** 3;

/** Metrics of a mount that has read `reads` times, 1 ms each. */
function metrics(reads: number): MetricValues {
  const times = new OpTimes();
  for (let i = 0; i < reads; i++) times.add(OP_KINDS.indexOf('read'), 1);
  return {
    scoutfs_operation_duration_seconds: Object.fromEntries(
      OP_KINDS.map((kind, i) => [kind, times.histogram(i)])),
    scoutfs_data_read_bytes_total: reads * 4096, scoutfs_offline_waiters: 2,
    scoutfs_volume_size_bytes: { metadata: 1000, data: 200 * GIB },
    scoutfs_volume_free_bytes: { metadata: 500, data: 99.7 * GIB },
    scoutfs_volume_reserved_bytes: { metadata: 200, data: 0 },
  };
}

const at = (atSec: number, reads: number): Reading => ({ atSec, values: metrics(reads) });

t.test('counters become rates', async (t) => {
  const change = changeBetween(at(10, 100), at(12, 300));
  t.match(change?.point, { reads: 100, writes: 0, names: 0, readBytes: 409_600, offlineWaiters: 2 });
  t.ok((change?.point.slowSecs ?? 0) > 500e-6 && (change?.point.slowSecs ?? 1) <= 1e-3);
  t.equal(changeBetween(undefined, at(10, 100)), null, 'the first sample gives no rate');
  t.equal(changeBetween(at(10, 100), at(12, 5)), null, 'a restarted mount');
  t.equal(changeBetween(at(10, 1), at(10, 1)), null);
  const idle = changeBetween(at(10, 5), at(11, 5));
  t.match(idle?.point, { reads: 0, slowSecs: null }, 'no operation took any time');
  t.match(together([change, change].filter((c) => c !== null)), { reads: 200, offlineWaiters: 4 });
  t.equal(together([]), null);
});

t.test('quantiles', async (t) => {
  t.equal(quantile([], 0.5), null);
  t.equal(quantile([10], 0.5), 5e-6, 'halfway into the first bucket');
  const longest = new Array<number>(22).fill(0).with(21, 1);
  t.equal(quantile(longest, 0.99), 60, 'more than the last bound is not known');
});

t.test('only changes are sent', async (t) => {
  const log = new TrackLog();
  for (let seq = 1; seq <= 700; seq++) log.add(seq, seq, null);
  t.equal(log.since(0).at.length, 600);
  t.strictSame(log.since(698).at, [699, 700]);
  t.strictSame(log.since(700).reads, []);
});

/** Whatever looks like markup or code, in all places where names come from elsewhere. */
const EVIL = '<img src=x onerror="window.evil=1"><script>window.evil=1</script>${evil}';

function fakeFeed(): Feed {
  const word = EVIL.replaceAll(' ', '_');
  let reads = 0;
  const mount: MountInfo = {
    ident: 'f.1.r.1', dir: '/run', pid: 1, startTime: '1', fsid: 1n, rid: 0xabn, alive: true,
    connection: null, mountPoint: `/mnt/${EVIL}`, dataDevice: '/d', metaDevice: '/m',
    quorumSlotNr: 0,
  };
  return new Feed({
    clock: realClock, mounts: () => [mount],
    query: async () => ({ mount, stopped: false, files: new Map([
      ['quorum/status', 'term 3\nrole 2 (leader)\n'], ['quorum/is_leader', '1'],
      ['debug/members', `slot 0 addr ${word} state leader rid 00000000000000ab term 3\n`],
      ['debug/mounts', `rid 00000000000000ab addr 1.2.3.4:5 quorum 1 state ${word}\n`],
      ['debug/events', `at 1800000000 event fenced rid 1 slot 2 addr ${word} term 0\n`],
      ['debug/pending', `lock secs_since 5.000000000 ${EVIL}\n`],
      ['debug/metrics', JSON.stringify(metrics(reads += 100))],
    ]) }),
    doctor: async () => [
      { check: EVIL, level: 'trouble', subject: EVIL, text: EVIL, advice: EVIL },
      { check: 'clock', level: 'ok', subject: '', text: 'it goes', advice: '' }],
  });
}

t.test('access control', async (t) => {
  const pages = new Pages(PAGE_DIR, 'secret', fakeFeed());
  t.match(await pages.reply('/secret/', '127.0.0.1:80'), { status: 200, type: /^text\/html/ });
  t.match(await pages.reply('/secret/', 'localhost:8000'), { status: 200 }, 'through a tunnel');
  t.match(await pages.reply('/secret/state/0', 'localhost'),
    { status: 200, type: 'application/json' });
  for (const [path, host] of [['/', 'localhost'], ['/secret', 'localhost'],
    ['/Secret/', 'localhost'], ['//', 'localhost'], ['/secret/../x', 'localhost'], ['/secret/x.js', 'localhost'],
    ['/secret/', 'evil.example:80'], ['/secret/', ''], ['/secret/', 'localhost.evil.example']]) {
    t.match(await pages.reply(path ?? '', host ?? ''), { status: 404 }, `${path} of ${host}`);
  }
});

t.test('names are not interpreted as HTML', { skip: skipWithoutBrowser() }, async (t) => {
  const feed = fakeFeed();
  await feed.start();
  const pages = new Pages(PAGE_DIR, 'secret', feed);
  const server = await pages.serve({ host: '127.0.0.1', port: 0 });
  const page = await Browser.start();
  t.teardown(async () => {
    await page.end();
    feed.stop();
    await server.close();
  });
  await page.setViewport({ width: 400 });
  await page.open(`http://127.0.0.1:${server.port}/secret/`);
  await page.until('document.querySelector("#findings li.trouble")');
  await page.until('document.querySelectorAll("#charts canvas").length === 6');
  const shown = await page.value<string>('document.body.textContent');
  t.ok(shown.split(EVIL).length > 6, 'they are shown as they are');
  t.equal(await page.value('document.querySelectorAll("img, main script").length'), 0);
  t.match(shown, /Free data100 GiB50 % of 200 GiB usedFree metadata300 B70 % of 1000 B used/);
  t.match(await page.value('document.querySelector(".events").textContent'), /slot 2 .* was fenced/);
  t.strictSame(await page.value('["className", "textContent"].map((p) => ' +
    'document.querySelector("#status")[p])'), ['ill', `${EVIL}: ${EVIL}`], "doctor's worst finding");
  t.equal(await page.value('window.evil'), undefined);
  t.ok(await page.value('document.documentElement.scrollWidth <= 400'), 'fits a phone screen');
  t.strictSame(await page.value(`[...document.querySelectorAll(
    'button, select, summary, [role=img], [role=region], table')].filter((e) =>
    (e.getAttribute('aria-label') ?? e.textContent ?? '') === '').length`), 0, 'all have names');
  await page.until(
    '/reads [1-9]/.test(document.querySelector(".plot").getAttribute("aria-label"))');
  t.pass('a chart exposes its values');
  t.strictSame(page.errors, []);
});
