/**
 * The commands of archive agents on a real mount, as agent-api.md shows them: data is released,
 * waited for and staged; attributes and quota rules are set and shown.
 */
import { spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { Rig, skipWithoutFuse } from '../lib/mounted.js';

void t.test('the commands for archive agents', { skip: skipWithoutFuse() }, async (tt) => {
  const rig = new Rig('offline');
  tt.teardown(() => { rig.end(); });
  await rig.mkfs();
  rig.mount();
  const file = join(rig.mnt, 'film');
  const copy = join(rig.dir, 'copy');
  const text = Buffer.alloc(10_000, 'scene ');
  fs.writeFileSync(file, text);
  fs.writeFileSync(copy, text);
  const field = (name: string): string => rig.must('stat', '-s', name, file).trim();
  const version = field('data_version');
  tt.match(rig.scoutfs('release', '-V', '999', file), {
    status: 1, err: /^release ioctl failed: Stale file handle \(116\)\nscoutfs: release failed/,
  });
  rig.must('release', '-V', version, file);
  tt.equal(field('offline_blocks'), '3');
  tt.match(rig.scoutfs('stage', '-V', '999', copy, file), {
    status: 1, err: /^stage returned -1, not 10000: error Stale file handle \(116\)\n/,
  });
  tt.equal(rig.must('data-waiting', '-I', '0', '-B', '0', '-p', rig.mnt), '');
  rig.must('stage', '-V', version, copy, file);
  tt.equal(field('offline_blocks'), '0');
  tt.ok(text.equals(fs.readFileSync(file)), 'the same bytes');

  const lost = join(rig.mnt, 'lost');
  fs.writeFileSync(lost, '');
  rig.must('setattr', '-V', '7', '-s', '10000', '-o', '-t', '5.6', lost);
  tt.strictSame(JSON.parse(rig.must('get-attr-x', '--json', '-v', '-f', '-c', '-s', lost)),
    { data_version: '7', offline_blocks: '3', ctime: '5.6', size: '10000' });
  rig.must('punch-offline', '-o', '0', '-l', '4096', '-V', '7', lost);
  tt.equal(rig.must('get-attr-x', '-f', lost), '2\n');
  rig.must('set-attr-x', '-p', '42', lost);
  tt.equal(rig.must('get-attr-x', '-p', lost), '42\n');

  const moved = join(rig.mnt, 'moved');
  fs.writeFileSync(moved, '');
  rig.must('move-blocks', file, moved, '-f', '0', '-l', '10000', '-t', '0');
  tt.ok(text.equals(fs.readFileSync(moved)), 'moved');

  const rules = '  9 1,L,- 2,L,- 3,L,- I 5 C\n  7 13,L,- 15,L,- 17,L,- D 33 -\n';
  for (const rule of rules.trimEnd().split('\n').reverse()) {
    rig.must('quota-add', '-p', rig.mnt, '-r', rule);
  }
  const list = (): string => rig.must('quota-list', '-p', rig.mnt);
  tt.equal(list(), rules);
  rig.must('quota-wipe', '-p', rig.mnt);
  tt.equal(list(), '');
  const program = join(import.meta.dirname, '..', '..', 'program', 'lib', 'scoutfs.js');
  const restored = spawnSync(process.execPath, [program, 'quota-restore', '-p', rig.mnt],
    { input: rules, encoding: 'utf8', env: rig.env });
  tt.match(restored, { status: 0, stderr: '' });
  tt.equal(list(), rules, 'restored from what list printed');
  rig.umount();
  tt.strictSame(rig.check(), [], 'check is clean');
});
