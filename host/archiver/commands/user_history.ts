/**
 * Serves `restore`, `versions`, `diff` and the history options of `ls` for users. Each request gets
 * a child process (`cli/archive/history_worker.ts`), so that sorting a catalogue can neither delay
 * the agent nor exhaust its memory. The agent only relays frames.
 *
 *   agent to worker    json {peer, command, path, ident}; then the client's bytes, but no heartbeat
 *   worker to agent    bytes for the client, and json {log} or {request}; then end, or
 *                      error {errno, message}
 *
 * Invariants
 *   - the worker gets the user's identity from the agent, in a frame that no client can send
 *   - a worker ends with its request, and counts towards the limits until it has exited
 */
import type { HistoryWorker } from '../../env/os/history_worker.js';
import { decodeJson, encodeJson } from '../../observe/archive/stored.js';
import type { ErrnoName } from '../../observe/errors.js';
import { errnoError } from '../../observe/errors.js';
import { printable } from '../../util/text.js';
import { usersOf } from '../policy/users.js';
import { REPLY_MS } from '../restore/user/calls.js';
import type { Context } from '../store/context.js';
import { MINUTE_MS } from '../tuning.js';
import type { UserCall } from '../users/call.js';
import { userError } from '../users/call.js';
import { Frames, REPLY_BYTES_MAX } from '../users/frames.js';

const WORKERS_MAX = 32;
const LOW_MEMORY_WORKERS_MAX = 8;
const LOW_MEMORY_BYTES = 4 * 2 ** 30;
/** A restore can take hours, so the other workers are reserved for listings. */
const RESTORE_FRACTION = 3 / 4;
/** A user's second restore, or second listing, starts only while fewer workers run. */
const IDLE_WORKERS = 4;
const USER_WORKERS_MAX = 2;
const TURN_POLL_MS = 200;
/** Recalls wait for the drive that a suspended restore holds. */
const TAPE_SILENCE_MS = MINUTE_MS;

type Deps = Pick<Context, 'clock' | 'log' | 'policy'>;

const isRestore = ({ request }: UserCall): boolean => request['command'] === 'restore';

export class HistoryService {
  private readonly running = new Set<UserCall>();
  /** In the order of their arrival. */
  private readonly waiting = new Set<UserCall>();

  constructor(private readonly mount: { path: string; ident: string },
    private readonly start: () => HistoryWorker, private readonly freeBytes: () => number) {}

  async serve(d: Deps, call: UserCall): Promise<void> {
    if (usersOf(d.policy)?.restore !== true) {
      throw userError('EPERM', "this needs root, because the archive policy has 'restore: off'");
    }
    try {
      this.waiting.add(call);
      if (!this.isNext(call)) await call.send({ waiting: true });
      while (!this.isNext(call) && !call.stop.stopped) await call.stop.sleep(TURN_POLL_MS);
      call.stop.check();
      this.waiting.delete(call);
      this.running.add(call);
      const worker = this.start();
      call.stop.onStop(() => { void worker.end(); });
      await this.relay(d, call, worker).finally(() => worker.end());
    } finally {
      this.waiting.delete(call);
      this.running.delete(call);
    }
  }

  private workersOf({ peer: { uid } }: UserCall): UserCall[] {
    return [...this.running].filter(({ peer }) => peer.uid === uid);
  }

  private hasRoom(call: UserCall, workersMax: number): boolean {
    const own = this.workersOf(call);
    const limit = own.some((each) => isRestore(each) === isRestore(call)) ? IDLE_WORKERS
      : isRestore(call) ? workersMax * RESTORE_FRACTION : workersMax;
    return own.length < USER_WORKERS_MAX && this.running.size < limit;
  }

  private isNext(call: UserCall): boolean {
    const max = this.freeBytes() < LOW_MEMORY_BYTES ? LOW_MEMORY_WORKERS_MAX : WORKERS_MAX;
    return this.hasRoom(call, max) &&
      [...this.waiting].find((each) => this.hasRoom(each, max)) === call;
  }

  private async relay({ clock, log, policy }: Deps, call: UserCall, worker: HistoryWorker):
  Promise<void> {
    const [frames, { peer, stop }] = [new Frames(worker, REPLY_BYTES_MAX), call];
    const usesTape = isRestore(call) && policy.targets.some((target) => target.sequential);
    const inTime = <T>(io: Promise<T>): Promise<T> => {
      const timer = clock.after(usesTape ? TAPE_SILENCE_MS : REPLY_MS, () => { stop.stop(); });
      return io.finally(() => { timer.cancel(); });
    };
    const { command } = call.request;
    await frames.write('json', encodeJson({ ...this.mount, peer, command }));
    void (async () => {
      for (let bytes; (bytes = await inTime(call.receiveBytes())) !== null;) {
        if (bytes.length > 0) await frames.write('bytes', bytes);
      }
    })().catch(() => undefined);
    for (let frame; (frame = await frames.read()) !== null;) {
      if (frame.type === 'end') return;
      if (frame.type === 'bytes') {
        await inTime(call.send(frame.payload));
        continue;
      }
      const { errno, message, request, log: line } =
        decodeJson(frame.payload, 'a frame of the worker');
      if (frame.type === 'error') throw userError(errno as ErrnoName, String(message));
      if (typeof request === 'string') log.info(`request of uid ${peer.uid}: ${request}`);
      else log.warn(`a request of uid ${peer.uid}: ${printable(String(line))}`);
    }
    stop.check();
    const ending = await worker.end();
    throw ending.includes('out of memory')
      ? userError('ENOMEM', 'the request needs too much memory: name a smaller directory')
      : errnoError('EIO', `its worker has exited: ${ending}`);
  }
}
