/**
 * Capabilities of callers, read from a fake procfs and from the real one.
 */
import { mkdirSync, symlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { CAP_SYS_ADMIN, groupsOf, hasCapability } from '../../host/env/os/caps.js';
import { uidsOf } from '../../host/env/os/proc.js';
import { tempDir } from '../lib/shared.js';

t.test('which processes have the capability', (t) => {
  const { dir, remove } = tempDir('scoutfs-caps');
  t.teardown(remove);
  const make = (pid: string, caps: string | null, ns: string | null): void => {
    mkdirSync(join(dir, pid, 'ns'), { recursive: true });
    const line = caps === null ? '' : `CapEff:\t${caps}\n`;
    writeFileSync(join(dir, pid, 'status'),
      `Name:\tx\nUid:\t0\t0\t0\t0\nCapPrm:\t000001ffffffffff\n${line}Threads:\t1\n`);
    if (ns !== null) symlinkSync(ns, join(dir, pid, 'ns', 'user'));
  };
  make('self', '000001ffffffffff', 'user:[1]');
  make('10', '000001ffffffffff', 'user:[1]');
  make('11', '0000000000200000', 'user:[1]');
  make('12', '000001ffffdfffff', 'user:[1]');
  make('13', '000001ffffffffff', 'user:[2]');
  make('14', null, 'user:[1]');
  make('15', '000001ffffffffff', null);
  const has = (pid: number, cap = CAP_SYS_ADMIN): boolean => hasCapability(pid, cap, dir);
  t.equal(has(10), true);
  t.equal(has(11), true, 'this one alone');
  t.equal(has(11, 2), false);
  t.equal(has(12), false, 'all but this one');
  t.equal(has(12, 40), true, 'above 32 bits');
  t.equal(has(13), false, 'root of a user namespace of its own');
  t.equal(has(14), false, 'a status without the line');
  t.equal(has(15), false, 'a namespace that cannot be read');
  t.equal(has(16), false, 'a process that has gone');
  make('0', '000001ffffffffff', 'user:[1]');
  t.equal(has(0), false, 'nobody');
  t.end();
});

t.test('a process name is not a line of the status file', async (t) => {
  const { dir, remove } = tempDir('scoutfs-caps');
  t.teardown(remove);
  for (const pid of ['self', '10']) {
    mkdirSync(join(dir, pid, 'ns'), { recursive: true });
    symlinkSync('user:[1]', join(dir, pid, 'ns', 'user'));
  }
  const setName = (name: string): void => {
    writeFileSync(join(dir, '10', 'status'),
      `Name:\t${name}\nGroups:\t7 8 \nCapEff:\t0000000000000000\n`);
  };

  // The kernel escapes none of these, and a regular expression takes each for a line break.
  for (const separator of ['\r', '\u2028', '\u2029']) {
    setName(`${separator}CapEff:ffffff`);
    t.equal(hasCapability(10, CAP_SYS_ADMIN, dir), false);
    setName(`${separator}Groups:0`);
    t.strictSame(groupsOf(10, dir), [7, 8]);
  }
});

t.test("a process name is not its owner's uid", (t) => {
  const { title } = process;
  process.title = '\rUid:\t4242';
  const uids = uidsOf(process.pid);
  process.title = title;
  t.equal(uids?.[0], process.getuid?.());
  t.end();
});

t.test('this process', { skip: process.getuid?.() === 0 ? false : 'not root' }, (t) => {
  t.equal(hasCapability(process.pid, CAP_SYS_ADMIN), true);
  t.equal(hasCapability(0, CAP_SYS_ADMIN), false);
  // Node adds the effective group
  const groups = (all: number[]): number[] => all.filter((g) => g !== process.getegid?.()).sort();
  t.strictSame(groups(groupsOf(process.pid)), groups(process.getgroups?.() ?? []));
  t.strictSame(groupsOf(0), []);
  t.strictSame(groupsOf(2 ** 22 + 1), []);
  t.end();
});
