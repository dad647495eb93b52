/**
 * Serves the requests of local users, one per connection. It outlives the agent's contexts: a
 * policy change ends the running requests, and new ones wait for the next context.
 *
 * Invariants
 *   - a connection counts until its handler has ended, so disconnecting frees no capacity early
 *   - root is exempt from the limits on connections, and from `users: off`
 */
import type { Clock } from '../../env/clock.js';
import type { LocalConnection, Peer } from '../../env/os/agent_socket.js';
import type { Fields } from '../../observe/archive/stored.js';
import { decodeJson, encodeJson } from '../../observe/archive/stored.js';
import type { ScoutfsError } from '../../observe/errors.js';
import { asScoutfsError } from '../../observe/errors.js';
import type { Log } from '../../observe/log.js';
import { printable } from '../../util/text.js';
import type { Policy } from '../policy/policy.js';
import { usersOf } from '../policy/users.js';
import { Stop, isFatal } from '../stop.js';
import { HOUR_MS, MINUTE_MS, SECOND_MS } from '../tuning.js';
import type { UserCall, UserHandlers } from './call.js';
import { USER_ERROR, userError } from './call.js';
import { Frames, PROTOCOL, REQUEST_BYTES_MAX, REQUEST_JSON_BYTES_MAX } from './frames.js';
import { RequestLog } from './request_log.js';

const USER_CONNECTIONS_MAX = 8;
const CONNECTIONS_MAX = 256;
/** For a user's first connection, so that the long restores of others do not lock anyone out. */
const FIRST_CONNECTIONS_MAX = 1024;
/** A client can be waiting for a pager, or for space. */
const IDLE_MS = HOUR_MS;
const ATTACH_POLL_MS = 50;
const LOGGED_CHARS_MAX = 500;

interface Attached {
  ctx: { policy: Policy; stop: Stop };
  handlers: UserHandlers;
}

class Call implements UserCall {
  readonly peer: Peer;
  readonly isRootless: boolean;
  readonly stop: Stop;
  readonly frames: Frames;
  request: Fields = {};

  constructor(private readonly clock: Clock, connection: LocalConnection) {
    this.peer = connection.peer;
    this.isRootless = connection.isRootless === true;
    this.stop = new Stop(clock);
    this.frames = new Frames(connection, REQUEST_BYTES_MAX, () => { this.stop.stop(); });
  }

  async send(reply: object): Promise<void> {
    this.stop.check();
    await this.awaitClient(reply instanceof Uint8Array ? this.frames.write('bytes', reply)
      : this.frames.write('json', encodeJson(reply)), IDLE_MS);
    this.stop.check();
  }

  async receive(limitMs = IDLE_MS): Promise<Fields | null> {
    const frame = await this.awaitClient(this.frames.read(), limitMs);
    if (frame !== null && frame.payload.length > REQUEST_JSON_BYTES_MAX) {
      throw userError('E2BIG', 'the request is too large: name fewer files');
    }
    try {
      return frame && decodeJson(frame.payload, 'a request');
    } catch {
      throw userError('EINVAL', 'the request is not a JSON object');
    }
  }

  async receiveBytes(): Promise<Buffer | null> {
    return (await this.awaitClient(this.frames.read(), null))?.payload ?? null;
  }

  /** A timeout or an error stops the call. @returns null once stopped */
  awaitClient<T>(io: Promise<T>, limitMs: number | null): Promise<T | null> {
    const abort = (): void => { this.stop.stop(); };
    const timer = limitMs === null ? null : this.clock.after(limitMs, abort);
    return new Promise<T | null>((resolve) => {
      void io.then(resolve, abort).then(this.stop.onStop(() => { resolve(null); }));
    }).finally(() => { timer?.cancel(); });
  }
}

export class UserServer {
  private attached: Attached | null = null;
  private readonly calls = new Set<Call>();
  /** The users with a logged error in the last second. */
  private readonly logged = new Set<number>();
  private readonly requests: RequestLog;

  constructor(private readonly clock: Clock, private readonly log: Log) {
    this.requests = new RequestLog(clock, log);
  }

  /** Serves requests with these handlers until the context stops. */
  attach(ctx: Attached['ctx'], handlers: UserHandlers): void {
    this.attached = { ctx, handlers };
  }

  accept(connection: LocalConnection): void {
    const call = new Call(this.clock, connection);
    void this.serve(call).catch((e: unknown) => {
      const { errno, message } = this.shown(call.peer, e);
      const written = call.frames.write('error', encodeJson({ errno, message }));
      return call.stop.waitFor(written.catch(() => undefined), SECOND_MS);
    }).finally(() => {
      call.stop.stop();
      connection.close();
      this.calls.delete(call);
    });
  }

  /** Ends the requests that no context has taken yet. */
  close(): void {
    for (const { stop } of this.calls) stop.stop();
    this.requests.flush();
  }

  private admit(call: Call): void {
    // Each subordinate uid would get limits of its own.
    if (call.isRootless) throw userError('EPERM', 'run the command outside the rootless container');
    const { uid } = call.peer;
    const own = [...this.calls].filter(({ peer }) => peer.uid === uid).length;
    const totalMax = own === 0 ? FIRST_CONNECTIONS_MAX : CONNECTIONS_MAX;
    if (uid !== 0 && (own >= USER_CONNECTIONS_MAX || this.calls.size >= totalMax)) {
      throw userError('EAGAIN', `the agent is already serving ${own >= USER_CONNECTIONS_MAX
        ? `${own} of your` : this.calls.size} commands: try again when one has finished`);
    }
    this.calls.add(call);
  }

  private async serve(call: Call): Promise<void> {
    const { peer, stop } = call;
    try {
      this.admit(call);
    } catch (e) {
      this.requests.add(peer.uid, 'connection refused');
      throw e;
    }

    await call.send({ protocol: PROTOCOL });
    call.request = await call.receive(MINUTE_MS) ?? {};
    while (this.attached?.ctx.stop.stopped !== false && !stop.stopped) {
      await stop.sleep(ATTACH_POLL_MS);
    }
    stop.check();
    const [{ ctx, handlers }, { kind }] = [this.attached as Attached, call.request];
    const [known, handler] = Object.entries(handlers).find(([name]) => name === kind) ?? [];
    this.requests.add(peer.uid, known ?? 'unknown', call.request);

    if (peer.uid !== 0 && usersOf(ctx.policy) === null) {
      throw userError('EPERM', "this needs root, because the archive policy has 'users: off'");
    }
    if (handler === undefined) {
      throw userError('EOPNOTSUPP', 'the agent does not know this request: ask root to restart it');
    }
    stop.onStop(ctx.stop.onStop(() => { stop.stop(); }));
    await handler(call);
    // A handler that was stopped may have sent only a part of its reply.
    stop.check();
    await call.awaitClient(call.frames.write('end'), IDLE_MS);
  }

  private shown({ uid }: Peer, e: unknown): ScoutfsError {
    const error = asScoutfsError(e);
    if (isFatal(e)) {
      return userError('EINTR', 'the request was interrupted by a restart of the agent, a policy '
        + 'change or a timeout: run the command again');
    }
    if (error.code === USER_ERROR || uid === 0) return error;
    if (error.data['isPublic'] === true) return userError(error.errno, error.message);
    if (error.errno === 'EROFS') return userError('EROFS', 'this needs a read-write mount');
    if (!this.logged.has(uid)) {
      this.logged.add(uid);
      this.clock.after(SECOND_MS, () => { this.logged.delete(uid); });
      this.log.warn(`a request of uid ${uid} failed: ${
        printable(error.message.slice(0, LOGGED_CHARS_MAX))}`);
    }
    return userError('EIO', "the request failed: ask root to check the archive agent's log");
  }
}
