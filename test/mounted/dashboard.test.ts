/**
 * `scoutfs dashboard` on a cluster of three, in a real browser: the page is navigated by mouse and
 * keyboard, while the leader is killed.
 */
import * as fs from 'node:fs';
import t from 'tap';
import { Browser, skipWithoutBrowser } from '../lib/browser.js';
import { ClusterMounts } from '../lib/clustermounts.js';
import { skipWithoutFuse } from '../lib/mounted.js';
import { until } from '../lib/until.js';

const TIMEOUT_MS = 240_000;
const STATUS = 'document.querySelector("#status").textContent';
const PICTURE = 'document.querySelector("#volumes svg").textContent';

void t.test('the page shows a failover', {
  skip: skipWithoutFuse() !== false ? skipWithoutFuse() : skipWithoutBrowser(), timeout: TIMEOUT_MS,
}, async (tt) => {
  const cluster = await ClusterMounts.start('dashboard',
    { members: 3, options: 'core_memory_mb=64' });
  tt.teardown(() => cluster.end());
  const command = cluster.node(0).start(['dashboard', cluster.node(0).mnt]);
  tt.teardown(() => command.child.kill('SIGKILL'));
  await until(() => /http:\S+/.test(command.out), 'the address');
  const url = /http:\S+/.exec(command.out)?.[0] ?? '';
  tt.match(url, /^http:\/\/127\.0\.0\.1:\d+\/[0-9a-f]{32}\/$/);

  const page = await Browser.start();
  tt.teardown(() => page.end());
  await page.setViewport({ width: 1400 });
  await page.open(url);
  await page.until(`${STATUS} === "All 3 mounts are healthy."`);
  const leader = await cluster.newLeader();
  await page.until(`${PICTURE}.includes("leader, slot ${leader.slot} ")`);

  const other = cluster.node(leader.nr === 0 ? 1 : 0);
  const load = setInterval(() => { fs.writeFileSync(other.p('file'), 'x'.repeat(100_000)); }, 50);
  tt.teardown(() => { clearInterval(load); });
  await page.until('/[1-9].* [KM]iB/.test(document.querySelector("#now").children[2].textContent)');
  tt.pass('what is written shows');
  await page.click('#charts figure:nth-child(2) summary');
  await page.until('document.querySelectorAll("#charts figure:nth-child(2) tbody tr").length > 0');
  await page.value('document.querySelector("#pause").focus()');
  await page.press('Enter');
  await page.until('document.querySelector("#pause").getAttribute("aria-pressed") === "true"');
  await page.press('Enter');
  await page.until('document.querySelector("#pause").getAttribute("aria-pressed") === "false"');

  clearInterval(load);
  // The dead daemon is listed only until it is fenced, so the election has to wait for the page.
  const followers = cluster.nodes.filter((n) => n !== leader);
  for (const n of followers) n.stop();
  await leader.kill();
  const ms = await page.until(`${STATUS}.includes("${leader.mnt}: the daemon is dead")`);
  tt.comment(`the page shows it after ${Math.round(ms)} ms`);
  tt.match(await page.value(PICTURE), `slot ${leader.slot} – dead`);
  for (const n of followers) n.resume();
  const next = await cluster.newLeader(leader);
  await page.until(`${PICTURE}.includes("leader, slot ${next.slot} ")`);
  await page.until('/was fenced/.test(document.querySelector(".events").textContent)');
  await page.until(`${STATUS}.includes("members are up") || ${STATUS}.includes("member is down")`);
  tt.pass('the fence is listed, and the badge stays on');
  tt.strictSame(page.errors, [], 'no error, and nothing that the policy forbids');

  command.child.kill('SIGINT');
  tt.equal(await command.ended, 0, 'Ctrl-C ends it');
  await page.until(`${STATUS}.includes("is not responding")`);
});
