/**
 * mmap combined with write(2) on kernels that drop pages before their writeback has arrived (before
 * Linux 6.16), against a model of one page in such a kernel.
 */
import t from 'tap';
import { realClock } from '../../host/env/clock.js';
import { OP, READ_DIRECT, WRITE_CACHE, getNodeId } from '../../host/fuse/protocol.js';
import { FuseSession } from '../../host/fuse/session.js';
import { MemFs, memCaching, memOps } from '../../bench/macro/memfs.js';
import { seeded } from '../lib/core.js';
import { SimDevice, body } from './simdevice.js';

const PAGE = 4096;
const [O_RDWR, EINVAL] = [2, -22];
const SEEDS = 60;
const STEPS = 60;

class OldKernel {
  readonly device = new SimDevice();
  /** What the page cache has; null: nothing. */
  page: Buffer | null = null;
  dirty = false;
  /** Copies that count as written back and were not sent yet. */
  readonly copies: Buffer[] = [];
  private unique = 10;
  private ino = 0;

  async start(): Promise<void> {
    const { device } = this;
    device.onNotify = (code) => (code >= 8 ? EINVAL : this.drop());
    const session = new FuseSession({ device, clock: realClock, vfs: new MemFs(),
      ops: memOps, caching: memCaching,
      isDying: () => false }, { end: () => undefined,
      fatal: (m) => { throw new Error(m); }, log: () => undefined });
    session.start();
    device.request(OP.INIT, 2, 0, body(7, 41, 131072, 0xffffffff, 0xffffffff, new Uint8Array(44)));
    await session.agreed();
    device.replies.length = 0;
    const made = await this.ask(OP.CREATE, 1, body(O_RDWR, 0o644, 0, 0, 'f'));
    this.ino = getNodeId(new DataView(made.buffer, made.byteOffset), 0);
    await this.write(0, Buffer.alloc(PAGE, 'a'));
  }

  /** A page fault waits until all copies of the page have been written. */
  async fault(): Promise<void> {
    if (this.page !== null) return;
    while (this.copies.length > 0) await this.deliver();
    this.page = Buffer.from(await this.read(0));
  }

  copyDirty(): void {
    if (this.dirty && this.page !== null) this.copies.push(Buffer.from(this.page));
    this.dirty = false;
  }

  async deliver(): Promise<void> {
    const copy = this.copies.shift();
    if (copy !== undefined) await this.send(0, copy, WRITE_CACHE);
  }

  /** write(2) of a handle that bypasses the cache. */
  async write(offset: number, bytes: Buffer): Promise<void> {
    this.copyDirty();
    await this.send(offset, bytes, 0);
  }

  async read(direct = 1): Promise<Buffer> {
    const out = await this.ask(OP.READ, this.ino,
      body(1n, 0n, PAGE, direct * READ_DIRECT, 0n, O_RDWR, 0));
    return out;
  }

  /** Dirty pages are written first, clean ones are not asked for their copies. */
  private async drop(): Promise<number> {
    if (this.dirty) {
      this.copyDirty();
      while (this.copies.length > 0) await this.deliver();
    }
    this.page = null;
    return 0;
  }

  private async send(offset: number, bytes: Buffer, flags: number): Promise<void> {
    await this.ask(OP.WRITE, this.ino, Buffer.concat([
      body(1n, BigInt(offset), bytes.length, flags, 0n, O_RDWR, 0), bytes]));
  }

  private async ask(opcode: number, nodeid: number, args: Uint8Array): Promise<Buffer> {
    const { device } = this;
    const unique = this.unique += 2;
    device.request(opcode, unique, nodeid, args);
    for (;;) {
      const at = device.replies.findIndex((r) => r.unique === unique);
      const [reply] = at < 0 ? [] : device.replies.splice(at, 1);
      if (reply === undefined) {
        await new Promise((done) => { setImmediate(done); });
      } else {
        if (reply.error !== 0) throw new Error(`opcode ${opcode}: ${reply.error}`);
        return reply.body;
      }
    }
  }
}

t.test('late writeback never overwrites newer write(2) data', async (t) => {
  let late = 0;
  for (let seed = 1; seed <= SEEDS; seed++) {
    const below = seeded(seed);
    const kernel = new OldKernel();
    await kernel.start();
    const model = Buffer.alloc(PAGE, 'a');
    for (let step = 0; step < STEPS; step++) {
      const [from, value] = [below(PAGE - 100), 98 + below(24)];
      const len = 1 + below(100);
      switch (below(5)) {
        case 0:
          await kernel.fault();
          break;
        case 1:
          if (kernel.page === null) break;
          kernel.page.fill(value, from, from + len);
          model.fill(value, from, from + len);
          kernel.dirty = true;
          break;
        case 2:
          kernel.copyDirty();
          break;
        case 3:
          await kernel.deliver();
          break;
        default:
          await kernel.write(from, Buffer.alloc(len, value));
          model.fill(value, from, from + len);
          late += kernel.copies.length;
      }
    }
    kernel.copyDirty();
    while (kernel.copies.length > 0) await kernel.deliver();
    const stored = await kernel.read();
    if (!stored.equals(model)) t.fail(`seed ${seed}: differs at ${stored.findIndex((b, i) => b !== model[i])}`);
  }
  t.ok(late > SEEDS, `${late} copies came after a write`);
});
