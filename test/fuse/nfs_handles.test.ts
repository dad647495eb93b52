/**
 * The NFS server's handles before Linux 6.16, where a direct write sends one WRITE per page
 * (fuse.md 2). mounted/kernels tests their coherence, and mounted/sharing has a real server.
 */
import t from 'tap';
import { O_DSYNC } from '../../host/env/arch.js';
import { FOPEN_DIRECT_IO, OP, O_RDONLY, O_RDWR } from '../../host/fuse/protocol.js';
import { O_WRONLY, simSession } from './simsession.js';

const [NFSD, PROCESS] = [11, 12];
const PAGES = 50;

async function served(release: string) {
  const s = await simSession({ probe: () => Promise.resolve(null) }, false,
    { isNfsServer: (tid) => tid === NFSD });
  s.session.drain.kernel.set(
    { directIoAllowMmap: true, incEpoch: false, minor: 45, prune: false, release });
  const open = async (tid: number, flags: number) => {
    const { body } = await s.send(tid, OP.OPEN, s.ino, flags, 0)(0) ?? { body: Buffer.alloc(0) };
    return { fh: body.readBigUInt64LE(0), isDirect: (body[8] ?? 0) % 2 === FOPEN_DIRECT_IO };
  };

  /** Does what the kernel does for a stable write. @returns the bytes written at each sync */
  const writeStably = async (tid: number, flags: number): Promise<number[]> => {
    const { fh, isDirect } = await open(tid, flags);
    const lenBytes = isDirect && release < '6.16' ? 4096 : PAGES * 4096;
    const synced: number[] = [];
    let written = 0;
    Object.assign(s.vfs, { fsync: () => { synced.push(written); } });

    while (written < PAGES * 4096) {
      const offset = BigInt(written);
      written += lenBytes;
      await s.send(tid, OP.WRITE, s.ino, fh, offset, lenBytes, 0, 0n, flags | O_DSYNC, 0,
        Buffer.alloc(lenBytes))(0);
    }
    if (!isDirect) await s.send(tid, OP.FSYNC, s.ino, fh, 1, 0)(0);
    return synced;
  };
  return { ...s, open, writeStably };
}

t.test('a stable write syncs once, after all of its data', async (t) => {
  for (const release of ['6.12.0', '6.16.0']) {
    for (const flags of [O_WRONLY, O_RDWR]) {
      const f = await served(release);
      t.strictSame(await f.writeStably(NFSD, flags), [PAGES * 4096], `${release}, mode ${flags}`);
    }
  }
});

t.test('other handles of the file stay direct, and sync each WRITE', async (t) => {
  const f = await served('6.12.0');
  await f.open(NFSD, O_WRONLY);
  t.equal((await f.writeStably(PROCESS, O_RDWR)).length, PAGES);
});

t.test('cached pages need the WRITE lock only while the server has a writable handle', async (t) => {
  const f = await served('6.12.0');
  await f.open(NFSD, O_RDONLY);
  t.not(f.session.handlesOf(f.ino), 'rdwr');

  const { fh } = await f.open(NFSD, O_WRONLY);
  await f.send(0, OP.RELEASE, f.ino, 0n, O_WRONLY, 0, 0n)(0);
  t.equal(f.session.handlesOf(f.ino), 'rdwr', 'after the close of another handle');

  await f.send(0, OP.RELEASE, f.ino, fh, O_WRONLY, 0, 0n)(0);
  t.not(f.session.handlesOf(f.ino), 'rdwr');
});
