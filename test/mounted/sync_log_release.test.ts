/**
 * The last release without the sync log refuses a volume that has it, writes nothing to it, and
 * mounts it after `sync-log off`. That release's archive manager is safe on a mount with the log.
 */
import * as fs from 'node:fs';
import t from 'tap';
import { SafetyRig, numbers } from '../archiver/safety_rig.js';
import { commit, skipUnlessNightly, skipWithoutFuse } from '../lib/mounted.js';
import { buildRelease, skipWithoutCommit } from '../release/build.js';

const RELEASE = '46bc6e6';
const TEXT = numbers(5000);

const skip = skipUnlessNightly() || skipWithoutFuse() || skipWithoutCommit(RELEASE);

t.test(RELEASE, { skip }, async (t) => {
  const rig = new SafetyRig('sync-log-release');
  t.teardown(() => { rig.end(); });
  const [current, old] = [rig.program, await buildRelease(RELEASE)];
  const devices = [rig.meta, rig.data];
  const isRefused = (state: string): void => {
    rig.program = old;
    // Any write to an image sets its mtime, also one that leaves the same bytes.
    for (const path of devices) fs.utimesSync(path, 0, 0);
    for (const args of [rig.mountArgs(), rig.mountArgs('ro'), ['repair', '--crashed', ...devices],
      ['change-format-version', '-F', '-V', '2', ...devices]]) {
      const { status, err } = rig.scoutfs(...args);
      t.ok(status > 0 && /version:? 65538/.test(err), `${state}: ${err.trim()}`);
    }
    t.strictSame(devices.map((path) => fs.statSync(path).mtimeMs), [0, 0], `${state}: no write`);
    rig.program = current;
  };
  await rig.mkfs();
  rig.must('sync-log', 'on', ...devices);
  rig.mount();
  fs.writeFileSync(rig.file('archived'), TEXT);

  rig.program = old;
  rig.mustArchive('init', rig.policyOf(['near']));
  for (const command of ['copy', 'release']) rig.mustArchive(command, rig.file('archived'));
  t.hasStrict(JSON.parse(fs.readFileSync(`${rig.control}/debug/metrics`, 'utf8')),
    { scoutfs_sync_log_fsyncs_total: 0 }, 'every fsync of its archive manager commits');

  commit(rig.mnt);
  fs.writeFileSync(rig.file('logged'), TEXT, { flush: true });
  rig.kill();
  isRefused('crashed');
  t.match(rig.must('sync-log', 'status', ...devices), /since the last commit: [1-9]/);
  t.equal(rig.scoutfs('sync-log', 'off', ...devices).status, 1, 'a live log cannot be turned off');
  rig.mount();
  rig.umount();
  isRefused('clean');

  rig.must('sync-log', 'off', ...devices);
  rig.program = old;
  rig.mount();
  for (const name of ['archived', 'logged']) t.ok(rig.read(name) === TEXT, name);
  fs.writeFileSync(rig.file('new'), TEXT, { flush: true });
  rig.umount();
  t.strictSame(rig.check(), [], 'its check is clean');
});
