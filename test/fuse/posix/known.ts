/**
 * The kernel's cached attributes reflect a call's side effects when it returns: set-id bits,
 * capabilities, ACL masks, times and counts. They are compared with the volume's after every call.
 * A program that an unprivileged user has modified runs without its owner's privileges.
 */
import { spawnSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import type { Test } from 'tap';
import * as c from '../../lib/syscalls.js';
import { OTHER, USER, fdOf, get, put, tick } from './kit.js';
import type { Area } from './kit.js';

const { O } = c;
const CAPS = 'security.capability';
/** cap_net_raw+ep, version 2 */
const CAPS_VALUE = Buffer.from('0100000200200000000000000000000000000000', 'hex');
/** u::rwx u:1:rw- g::r-x m::rwx o::--- in the kernel's form */
const ACL = Buffer.from('02000000' + '01000700ffffffff' + '0200060001000000' +
  '04000500ffffffff' + '10000700ffffffff' + '20000000ffffffff', 'hex');

function same(t: Test, what: string, ...paths: string[]): void {
  for (const path of paths) t.strictSame(c.lstat(path), c.lstatFresh(path), `${what}: ${path}`);
}

/** Ways to change a file's contents or space; `b` is another file with contents. */
const CHANGES: Record<string, (p: string, b: string) => c.Res> = {
  write: (p) => withFd(p, O.WRONLY, (fd) => c.write(fd, 'x')),
  'write O_RDWR': (p) => withFd(p, O.RDWR, (fd) => c.pwrite(fd, 'x', 5000)),
  append: (p) => withFd(p, O.WRONLY | O.APPEND, (fd) => c.write(fd, 'x')),
  'direct write': (p) => withFd(p, O.WRONLY | O.DIRECT, (fd) => c.write(fd, 'y'.repeat(4096))),
  'large write': (p) => withFd(p, O.WRONLY, (fd) => c.write(fd, 'z'.repeat(3 << 20))),
  truncate: (p) => c.truncate(p, 100),
  'truncate to its size': (p) => c.truncate(p, c.lstat(p).size),
  ftruncate: (p) => withFd(p, O.WRONLY, (fd) => c.ftruncate(fd, 200_000)),
  O_TRUNC: (p) => c.touch(p, O.WRONLY | O.TRUNC),
  fallocate: (p) => withFd(p, O.WRONLY, (fd) => c.fallocate(fd, 0, 0, 300_000)),
  'fallocate KEEP_SIZE': (p) => withFd(p, O.WRONLY, (fd) => c.fallocate(fd, 1, 0, 400_000)),
  copy_file_range: (p, b) => withFd(p, O.WRONLY, (fd) =>
    withFd(b, O.RDONLY, (from) => c.copyRange(from, 0, fd, 0, 10))),
  sendfile: (p, b) => withFd(p, O.WRONLY, (fd) =>
    withFd(b, O.RDONLY, (from) => c.sendfile(fd, from, 0, 10))),
};

function withFd(path: string, flags: number, run: (fd: number) => c.Res): c.Res {
  const fd = fdOf(path, flags);
  const r = run(fd);
  c.close(fd);
  return r;
}

export function known(x: Area): void {
  x.root('a change by another user clears set-id bits and capabilities', (t, d) => {
    put(`${d}/b`, 'contents of another file', 0o666);
    for (const [what, change] of Object.entries(CHANGES)) {
      for (const who of [USER, c.ROOT]) {
        const p = `${d}/f`;
        put(p, 'p'.repeat(10_000));
        c.ok(c.chown(p, OTHER.uid, OTHER.gid));
        c.ok(c.setxattr(p, CAPS, CAPS_VALUE));
        c.ok(c.chmod(p, 0o6777));
        t.equal(c.lstat(p).perm, 0o6777);
        tick();
        c.as(who, () => { c.ok(change(p, `${d}/b`), what); });
        const name = `${what} by ${who.uid}`;
        t.equal(c.lstat(p).perm, who === USER ? 0o777 : 0o6777, name);
        t.equal(c.getxattr(p, CAPS), 'ENODATA', `${name}: capabilities`);
        same(t, name, p, d);
        c.ok(c.unlink(p));
      }
    }
  });

  x.root('set-gid without group execution stays only for members of the group', (t, d) => {
    put(`${d}/b`, 'contents of another file', 0o666);
    const callers: [string, c.User, number][] = [
      ['a non-member', USER, 0o666],
      ['the owner, a non-member', { ...USER, uid: OTHER.uid }, 0o666],
      ['a member', { ...USER, gid: OTHER.gid, groups: [] }, 0o2666],
      ['a supplementary member', { ...USER, groups: [1, OTHER.gid] }, 0o2666],
      ['root', c.ROOT, 0o2666],
    ];
    for (const [what, change] of Object.entries(CHANGES)) {
      for (const [name, who, perm] of callers) {
        const p = `${d}/f`;
        put(p, 'p'.repeat(10_000));
        c.ok(c.chown(p, OTHER.uid, OTHER.gid));
        c.ok(c.chmod(p, 0o2666));
        c.as(who, () => { c.ok(change(p, `${d}/b`), what); });
        t.strictSame([c.lstat(p).perm, c.lstatFresh(p).perm], [perm, perm], `${what} by ${name}`);
        c.ok(c.unlink(p));
      }
    }
  });

  x.root('a set-id file that another user wrote runs as that user', (t, d) => {
    const program = readFileSync('/usr/bin/id');
    const run = (): string => spawnSync(`${d}/id`, ['-u'],
      { uid: USER.uid, gid: USER.gid, encoding: 'utf8' }).stdout.trim();
    for (const change of ['write', 'fallocate KEEP_SIZE']) {
      put(`${d}/id`, program);
      c.ok(c.chown(`${d}/id`, OTHER.uid, OTHER.gid));
      c.ok(c.chmod(`${d}/id`, 0o4777));
      t.equal(run(), String(OTHER.uid), 'as its owner before');
      c.as(USER, () => {
        if (change === 'write') withFd(`${d}/id`, O.WRONLY, (fd) => c.write(fd, program));
        else c.ok(CHANGES[change]?.(`${d}/id`, '') ?? -1);
      });
      t.equal(run(), String(USER.uid), change);
    }
  });

  x.root('cached attributes match the volume after every call', (t, d) => {
    for (const n of ['s', 's2']) c.ok(c.mkdir(`${d}/${n}`));
    const [f, g] = [`${d}/s/f`, `${d}/s2/g`];
    put(f, 'x');
    c.ok(c.link(f, g));
    const calls: [string, () => c.Res][] = [
      ['ACL', () => c.setxattr(f, 'system.posix_acl_access', ACL)],
      ['chmod with an ACL', () => c.chmod(f, 0o640)],
      ['no ACL', () => c.removexattr(f, 'system.posix_acl_access')],
      ['default ACL', () => c.setxattr(`${d}/s`, 'system.posix_acl_default', ACL)],
      ['xattr', () => c.setxattr(f, 'user.x', 'y')],
      ['no xattr', () => c.removexattr(f, 'user.x')],
      ['chown', () => c.chown(f, 5, 6)],
      ['times', () => c.utimens(f, [[1, 2], [3, 4]])],
      ['link', () => c.link(f, `${d}/s/third`)],
      ['rename over a link', () => {
        put(`${d}/s/new`);
        return c.rename(`${d}/s/new`, `${d}/s/third`);
      }],
      ['mkdir', () => c.mkdir(`${d}/s/dir`)],
      ['a directory moves', () => c.rename(`${d}/s/dir`, `${d}/s2/dir`)],
      ['exchange directory and file',
        () => c.rename(`${d}/s2/dir`, `${d}/s/third`, c.RENAME.EXCHANGE)],
      ['rmdir', () => c.rmdir(`${d}/s/third`)],
      ['unlink', () => c.unlink(`${d}/s2/dir`)],
      ['read', () => (get(f) === 'x' ? 0 : 'EIO')],
    ];
    for (const [what, call] of calls) {
      const paths = [f, g, `${d}/s`, `${d}/s2`, d];
      same(t, `before ${what}`, ...paths);
      tick();
      t.equal(call(), 0, what);
      same(t, what, ...paths);
    }
    c.ok(c.unlink(g));
    same(t, 'the last but one link', f, `${d}/s2`);
  });
}
