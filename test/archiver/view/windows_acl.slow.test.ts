/**
 * A shared view grants no more than the Windows ACLs do (docs/reference/user-restore.md).
 * test/mounted/history_sharing.test.ts shows the same with a real Samba.
 */
import t from 'tap';
import type { Protection } from '../../../host/archiver/restore/user/rights.js';
import { WINDOWS_ACL } from '../../../host/archiver/restore/user/rights.js';
import { ViewOps } from '../../../host/archiver/view/fuse_ops.js';
import { intersect } from '../../../host/archiver/view/windows_acl.js';
import type { Peer } from '../../../host/env/os/agent_socket.js';
import { GETXATTR_IN, OP } from '../../../host/fuse/protocol.js';
import { errnoError } from '../../../host/observe/errors.js';
import { archive } from '../restore/site.js';
import { ON_DEMAND, Scene, TWO } from '../scene.js';
import { USERS, itemsOf, kernelOpens, pathOf } from './audience_oracle.js';
import type { Item } from './audience_oracle.js';
import { SharedView, simFiles } from './audience_site.js';

const [OWNER, ANN, BOB, EVE] = USERS.map(({ uid }) => uid) as [number, number, number, number];
const TEAM = [OWNER, ANN, BOB];
const [ALLOW, DENY] = [0, 1];
const [FULL, READ_ONLY, READ_DATA] = [0x1f01ff, 0x120089, 1];
const EVERYONE = Buffer.from('010100000000000100000000', 'hex');
const OWNER_RIGHTS = Buffer.from('010100000000000304000000', 'hex');
/** The bytes before the descriptor, by version. */
const HEADERS = new Map([[1, 8], [2, 28], [3, 80], [4, 160]]);

const u32 = (value: number): Buffer => Buffer.from(Uint32Array.of(value).buffer);
const sidOf = (uid: number): Buffer =>
  Buffer.concat([Buffer.from('010200000000001601000000', 'hex'), u32(uid)]);

function ace(type: number, sid: Buffer, mask = FULL, flags = 0): Buffer {
  return Buffer.concat([Buffer.of(type, flags, 8 + sid.length, 0), u32(mask), sid]);
}

const allow = (...uids: number[]): Buffer[] => uids.map((uid) => ace(ALLOW, sidOf(uid)));

function xattrOf(aces: Buffer[], version = 3): Buffer {
  const start = HEADERS.get(version) as number;
  const head = Buffer.alloc(start + 28);
  head.writeUInt16LE(version);
  if (version === 4) head.write('posix_acl', 78);
  head.writeUInt32LE(start + 20, start + 16);
  head.writeUInt16LE(aces.length, start + 24);
  return Buffer.concat([head, ...aces]);
}

/** The access check of MS-DTYP 2.5.3.2 for a read. */
function sambaAllows(uid: number, xattr: Buffer): boolean {
  const dacl = xattr.readUInt32LE((HEADERS.get(xattr.readUInt16LE(0)) as number) + 16);
  for (let i = 0, at = dacl + 8; i < xattr.readUInt16LE(dacl + 4); i++) {
    const entry = xattr.subarray(at, at += xattr.readUInt16LE(at + 2));
    const applies = [sidOf(uid), EVERYONE].some((sid) => entry.subarray(8).equals(sid));
    if (applies && (entry.readUInt32LE(4) & READ_DATA) !== 0) return entry[0] === ALLOW;
  }
  return false;
}

const readersOf = (...xattrs: Buffer[]): number[] =>
  [...TEAM, EVE].filter((uid) => sambaAllows(uid, intersect(xattrs)));

void t.test('the intersection', async (t) => {
  const team = xattrOf(allow(...TEAM));
  for (const version of HEADERS.keys()) {
    t.strictSame(readersOf(team, xattrOf(allow(ANN, EVE), version)), [ANN], `version ${version}`);
  }
  t.strictSame(readersOf(team, xattrOf([ace(ALLOW, sidOf(ANN), 0x1301bf, 0x10),
    ace(ALLOW, sidOf(BOB), FULL & ~READ_ONLY)])), [ANN], 'only the rights to read count');
  t.strictSame(readersOf(team, xattrOf([ace(DENY, OWNER_RIGHTS), ...allow(...TEAM)])), []);

  t.strictSame(readersOf(team, team.subarray(0, -20)), [], 'truncated');
  t.strictSame(readersOf(team, Buffer.concat([u32(5), team.subarray(4)])), [], 'a later version');
  const denials = (first: number): Buffer => xattrOf([
    ...Array.from({ length: 1500 }, (_, i) => ace(DENY, sidOf(first + i))), ...allow(ANN)]);
  t.strictSame(readersOf(denials(10_000), denials(20_000)), [], 'too large for an xattr');
  const many = Array.from({ length: 2000 }, (_, i) => ace(DENY, sidOf(10_000 + i)));
  t.strictSame(readersOf(team, xattrOf([...many.slice(1), ...allow(ANN)])), [ANN]);
  t.strictSame(intersect([xattrOf([ace(DENY, sidOf(BOB)), ...allow(ANN)]),
    xattrOf([...many.slice(1), ...allow(ANN)])]), intersect([]), 'more entries than Samba parses');
});

/** All modes allow everything, as with `acl_xattr:ignore system acls = yes`. */
async function start() {
  const s = await Scene.start(`${TWO}${ON_DEMAND}keep: 30d\n`);
  const files = simFiles(s.mount);
  const set = (path: string, aces: Buffer[] | null): void => {
    s.mount.setXattr(path, WINDOWS_ACL, aces && xattrOf(aces));
  };
  const create = async (path: string, aces: Buffer[] | null, isFile = true): Promise<void> => {
    if (isFile) await files.write(path);
    else files.mkdir(path);
    files.chown(path, OWNER, 3000);
    files.protect(path, 0o777, null);
    set(path, aces);
  };

  await create('team', allow(...TEAM), false);
  await create('vault', allow(OWNER), false);
  await create('team/file', allow(...TEAM));
  await create('team/plain', null);
  await archive(s);
  const view = await SharedView.open(s);
  const items = await s.clock.until(itemsOf(view.history.listing));

  const shownAlong = async (path: string): Promise<Protection[]> => {
    await s.clock.advance(4000);
    const { tree, entries } = items.find((item) => pathOf(item) === path) as Item;
    return await s.clock.until(
      Promise.all(entries.map(({ inode }) => view.audience.protection(tree, inode, 0))));
  };

  /** Samba checks only the Windows ACL of the file itself. */
  const readers = async (path: string): Promise<number[]> => {
    const shown = await shownAlong(path);
    const xattr = shown.at(-1)?.windowsAcl;
    const mayRead = (user: Peer): boolean =>
      kernelOpens(user, shown) && (xattr === undefined || sambaAllows(user.uid, xattr));
    return USERS.filter(mayRead).map(({ uid }) => uid);
  };
  return { s, view, files, set, create, shownAlong, readers };
}

type Site = Awaited<ReturnType<typeof start>>;
type Change = [title: string, change: (site: Site) => unknown, readers: number[], path?: string];

const CHANGES: Change[] = [
  ['a user is added', ({ set }) => {
    for (const path of ['team', 'team/file']) set(path, allow(...TEAM, EVE));
  }, TEAM],
  ['the owner is removed', ({ set }) => { set('team/file', allow(ANN, BOB)); }, [ANN, BOB]],
  ['a user is denied', ({ set }) => {
    set('team/file', [ace(DENY, sidOf(ANN), READ_DATA), ...allow(...TEAM)]);
  }, [OWNER, BOB]],
  ['the ACL is removed', ({ set }) => { set('team/file', null); }, [OWNER]],
  ['an ACL is added', ({ set }) => { set('team/plain', allow(OWNER)); }, [OWNER], 'team/plain'],
  ['the directory of a deleted file is restricted', ({ set, files }) => {
    files.removeTree('team/file');
    set('team', allow(OWNER, ANN));
  }, [OWNER]],
  ['the file is moved', ({ files }) => { files.rename('team/file', 'vault/file'); }, [OWNER]],
  ['a restricted file replaces it', async ({ create, files }) => {
    await create('team/new', allow(OWNER, BOB));
    files.rename('team/new', 'team/file');
  }, [OWNER, BOB]],
];

for (const [title, change, expected, path = 'team/file'] of CHANGES) {
  void t.test(title, async (t) => {
    const site = await start();
    await change(site);
    t.strictSame(await site.readers(path), expected, 'before the next part');

    await archive(site.s);
    for (const top of ['team', 'vault']) site.files.removeTree(top);
    t.strictSame(await site.readers(path), expected, 'after the deletion');
  });
}

/** Samba ignores a stored ACL whose hash does not match the owner, the mode and the POSIX ACL. */
const POSIX_CHANGES: Record<string, (site: Site) => void> = {
  chmod: ({ files }) => { files.protect('team/file', 0o770, null); },
  chown: ({ files }) => { files.chown('team/file', ANN, 3000); },
  'a move into a private directory': ({ files, set }) => {
    set('vault', null);
    files.protect('vault', 0o700, null);
    files.rename('team/file', 'vault/file');
  },
};

for (const [title, change] of Object.entries(POSIX_CHANGES)) {
  void t.test(`the stored bytes are shown only until ${title}`, async (t) => {
    const site = await start();
    const shown = async (): Promise<Buffer | undefined> =>
      (await site.shownAlong('team/file')).at(-1)?.windowsAcl;
    const stored = xattrOf(allow(...TEAM));
    t.strictSame(await shown(), stored);

    change(site);
    t.strictSame(await shown(), intersect([stored]), 'an ACL without a hash');
  });
}

void t.test('a failure shows an ACL that grants nothing', async (t) => {
  const { s, view, readers } = await start();
  view.mount = null;
  await readers('team/file');
  const [{ tree, entries }] = (await s.clock.until(itemsOf(view.history.listing)))
    .filter((item) => pathOf(item) === 'team/file') as [Item];
  const shown = await s.clock.until(view.audience.protection(tree, entries[1]?.inode as never, 0));
  t.strictSame(shown.windowsAcl, intersect([]), 'without the volume');

  const bytes = Buffer.from(WINDOWS_ACL);
  const request = { opcode: OP.GETXATTR, rawNodeId: 1n << 42n, uid: 0, replied: false,
    name: { bytes, off: 0, len: bytes.length }, takeName: () => 0,
    u32: (offset: number) => (offset === GETXATTR_IN.SIZE ? 4096 : 0) };
  const replies: unknown[] = [];
  const reply = (_: unknown, value: unknown): boolean => request.replied = replies.push(value) > 0;
  const source = { live: null, history: view.history, touch: () => undefined };
  view.history.attempt = () => Promise.reject(errnoError('EIO'));

  const ops = new ViewOps({ replyData: reply, replyError: reply } as never, source as never,
    { clock: s.clock, log: { warn: () => undefined }, isShared: true } as never);
  await ops.handle(request as never);
  t.strictSame(replies, [intersect([])], 'without a target');
});
