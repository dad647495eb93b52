/**
 * A command's side of a request to the agent of its mount.
 *
 * Invariants
 *   - nothing is sent to, or accepted from, a peer other than root
 *   - the replies end without an error only if the handler has succeeded
 */
import type { Clock } from '../../env/clock.js';
import type { LocalConnection } from '../../env/os/agent_socket.js';
import type { Fields } from '../../observe/archive/stored.js';
import { decodeJson, encodeJson } from '../../observe/archive/stored.js';
import type { ErrnoName } from '../../observe/errors.js';
import { ScoutfsError, asScoutfsError, errnoError } from '../../observe/errors.js';
import { backoffMs, withTimeout } from '../../util/async.js';
import { bytesText, printable } from '../../util/text.js';
import { MINUTE_MS, SECOND_MS } from '../tuning.js';
import { Frames, PROTOCOL, REPLY_BYTES_MAX, REQUEST_BYTES_MAX } from './frames.js';

/** The `code` of the error when no agent listens, or it does not respond. */
export const NO_AGENT = 'ARCHIVE_NO_AGENT';
const RETRY_FIRST_MS = 50;
const GREETING_MS = 30 * SECOND_MS;

export interface AgentAddress {
  clock: Clock;
  /** @returns null if no agent listens */
  connect(): Promise<LocalConnection | null>;
}

export interface UserRequest extends Fields {
  kind: string;
}

export class AgentCall implements AsyncIterable<Fields | Buffer>, AsyncDisposable {
  private readonly frames: Frames;
  private hasEnded = false;

  private constructor(private readonly connection: LocalConnection) {
    this.frames = new Frames(connection, REPLY_BYTES_MAX);
  }

  /** Retries for a minute at the limit on connections, which parallel jobs reach. */
  static async open(agent: AgentAddress, request: UserRequest): Promise<AgentCall> {
    const { clock } = agent;
    const deadlineMs = clock.monotonicMs() + MINUTE_MS;
    for (let failures = 0; ; failures++) {
      try {
        return await AgentCall.openOnce(agent, request);
      } catch (e) {
        if (asScoutfsError(e).errno !== 'EAGAIN' || clock.monotonicMs() >= deadlineMs) throw e;
      }
      await clock.sleep(backoffMs(RETRY_FIRST_MS, failures, SECOND_MS));
    }
  }

  private static async openOnce(agent: AgentAddress, request: UserRequest): Promise<AgentCall> {
    const connection = await agent.connect();
    if (connection === null) {
      throw new ScoutfsError(NO_AGENT, 'ECONNREFUSED', { message: 'no archive agent accepts '
        + 'requests for this mount on this host: ask root to start or restart it' });
    }
    try {
      const { uid } = connection.peer;
      if (uid !== 0) {
        throw errnoError('EPERM', `the agent's socket belongs to uid ${uid}, not root: if this is `
          + 'a rootless container, run the command outside it');
      }
      const call = new AgentCall(connection);
      const greeting = await withTimeout(agent.clock, GREETING_MS, call.json());
      if (greeting?.['protocol'] !== PROTOCOL) {
        throw new ScoutfsError(NO_AGENT, 'EPROTO', { message: `the archive agent ${greeting === null
          ? 'does not respond' : 'runs another release'}: ask root to restart it` });
      }
      await call.send(request);
      return call;
    } catch (e) {
      connection.close();
      throw e;
    }
  }

  /** Bytes, or JSON with BigInts as strings. The next read reports a disconnect. */
  async send(message: object): Promise<void> {
    const payload = message instanceof Uint8Array ? message : encodeJson(message);
    if (payload.length > REQUEST_BYTES_MAX) {
      throw errnoError('E2BIG',
        `the request exceeds ${bytesText(REQUEST_BYTES_MAX)}: name fewer files`);
    }
    await this.frames.write(payload === message ? 'bytes' : 'json', payload).catch(() => undefined);
  }

  /** @returns null after the last reply @throws the handler's error */
  async next(): Promise<Fields | Buffer | null> {
    if (this.hasEnded) return null;
    const frame = await this.frames.read();
    if (frame === null) {
      throw errnoError('ECONNRESET',
        'the archive agent has closed the connection: run the command again');
    }
    if (frame.type === 'bytes') return frame.payload;
    this.hasEnded = frame.type === 'end';
    if (this.hasEnded) return null;
    const fields = decodeJson(frame.payload, "the agent's reply");
    if (frame.type === 'json') return fields;
    throw errnoError(fields['errno'] as ErrnoName, printable(String(fields['message'])));
  }

  /** The next reply, which must be JSON. */
  async json(): Promise<Fields> {
    const reply = await this.next();
    if (reply !== null && !Buffer.isBuffer(reply)) return reply;
    throw errnoError('EPROTO', 'unexpected reply from the archive agent: ask root to restart it');
  }

  /** Disconnects when the loop ends. */
  async *[Symbol.asyncIterator](): AsyncGenerator<Fields | Buffer> {
    try {
      for (let reply = await this.next(); reply !== null; reply = await this.next()) yield reply;
    } finally {
      this.connection.close();
    }
  }

  [Symbol.asyncDispose](): Promise<void> {
    this.connection.close();
    return Promise.resolve();
  }
}
