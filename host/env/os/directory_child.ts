/**
 * Makes the system calls of a directory target in a child process.
 *
 * Invariants
 *   - the child keeps this process alive only while a call is pending, and has none of its
 *     descriptors, so a blocked child holds no pipe, lock or volume
 *   - the child's death fails its calls and open files with an error that has no errno, so it
 *     is never taken for a missing or corrupt object
 */
import type * as ChildProcess from 'node:child_process';
import { createRequire } from 'node:module';
import { fileURLToPath } from 'node:url';
import { programUrl } from '../paths.js';
import { closeInheritedOnExec } from './exec_self.js';
import type { CallReply, CallRequest, Calls } from './directory_child_main.js';
import type { DirectoryIo, OpenDirectory, OpenFile } from './directory_io.js';

const ENDED = 'the I/O process has ended';

export class DirectoryChild implements DirectoryIo {
  hasEnded = false;
  private readonly child: ChildProcess.ChildProcess;
  private readonly pending = new Map<number, (reply: CallReply) => void>();
  private lastId = 0;

  /** @param label only identifies the child in the process list */
  constructor(...label: string[]) {
    const { spawn } = createRequire(import.meta.url)('node:child_process') as typeof ChildProcess;
    const main = fileURLToPath(programUrl('env/os/directory_child_main.js'));
    try {
      closeInheritedOnExec();
      this.child = spawn(process.execPath, [main, ...label], { cwd: '/', detached: true,
        stdio: ['ignore', 'ignore', 'ignore', 'ipc'], serialization: 'advanced' });
    } catch (e) {
      throw new Error(`cannot start the I/O process: ${(e as Error).message}`, { cause: e });
    }

    this.child.on('message', (reply: CallReply) => { this.deliver(reply); });
    this.child.on('error', (e) => { this.end(`the I/O process has failed: ${e.message}`); });
    for (const event of ['disconnect', 'exit']) this.child.on(event, () => { this.end(ENDED); });
    this.updateKeepAlive();
  }

  async open(path: string, flags: string, mode?: number): Promise<OpenFile> {
    const handle = await this.call('open', path, flags, mode);
    return {
      size: () => this.call('size', handle),
      read: async (into, offset) => {
        const bytes = await this.call('read', handle, offset, into.length);
        into.set(bytes);
        return bytes.length;
      },
      write: (bytes) => this.call('write', handle, bytes),
      sync: () => this.call('sync', handle),
      dropCache: () => this.call('dropCache', handle),
      cachedUpload: async (dir) => {
        const upload = await this.call('cachedUpload', handle, dir);
        return upload === null ? null
          : { poll: () => this.call('poll', upload), close: () => this.call('close', upload) };
      },
      close: () => this.call('close', handle),
    };
  }

  async opendir(path: string): Promise<OpenDirectory> {
    const handle = await this.call('opendir', path);
    return {
      entries: () => this.call('entries', handle),
      close: () => this.call('close', handle),
    };
  }

  readonly stat: DirectoryIo['stat'] = (path) => this.call('stat', path);
  readonly mkdir: DirectoryIo['mkdir'] = (path, mode) => this.call('mkdir', path, mode);
  readonly rename: DirectoryIo['rename'] = (from, to) => this.call('rename', from, to);
  readonly unlink: DirectoryIo['unlink'] = (path) => this.call('unlink', path);
  readonly watch: DirectoryIo['watch'] = () => Promise.resolve(null);
  readonly isOnNetwork: DirectoryIo['isOnNetwork'] = (path) => this.call('isOnNetwork', path);
  readonly cacheStateOf: DirectoryIo['cacheStateOf'] =
    (dir, name) => this.call('cacheStateOf', dir, name);
  readonly writeCacheOf: DirectoryIo['writeCacheOf'] =
    (dir) => this.call('writeCacheOf', dir);

  private async call<Name extends keyof Calls>(name: Name, ...args: Parameters<Calls[Name]>):
  Promise<Awaited<ReturnType<Calls[Name]>>> {
    if (this.hasEnded) throw new Error(ENDED);

    const id = ++this.lastId;
    const { result, error } = await new Promise<CallReply>((resolve) => {
      this.pending.set(id, resolve);
      this.updateKeepAlive();
      // Without a channel, one of the events above follows.
      if (this.child.connected) this.child.send({ id, name, args } satisfies CallRequest);
    });

    if (error !== undefined) throw Object.assign(new Error(error.message), { code: error.code });
    return result as Awaited<ReturnType<Calls[Name]>>;
  }

  private deliver(reply: CallReply): void {
    this.pending.get(reply.id)?.(reply);
    this.pending.delete(reply.id);
    this.updateKeepAlive();
  }

  /** Fails all calls with this message, also if the child cannot die yet. */
  end(message: string): void {
    this.hasEnded = true;
    this.child.kill('SIGKILL');
    for (const id of this.pending.keys()) this.deliver({ id, error: { message, code: undefined } });
  }

  private updateKeepAlive(): void {
    for (const handle of [this.child, this.child.channel]) {
      if (this.pending.size > 0) handle?.ref();
      else handle?.unref();
    }
  }
}
