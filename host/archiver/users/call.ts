/**
 * A user's request as its handler sees it.
 *
 * Invariant: a user other than root sees only a `userError` or a `publicError`. Other errors can
 * name a target or another user's file, so it goes to the agent's log.
 */
import type { Peer } from '../../env/os/agent_socket.js';
import type { Fields } from '../../observe/archive/stored.js';
import type { ErrnoName } from '../../observe/errors.js';
import { ScoutfsError } from '../../observe/errors.js';
import type { Stop } from '../stop.js';

export const USER_ERROR = 'ARCHIVE_USER_ERROR';
/** The most inodes in one message. */
export const MESSAGE_INODES_MAX = 1000;

export interface UserCall {
  readonly peer: Peer;
  /** Untrusted, like the result of `receive`. */
  readonly request: Fields;
  /** Stops when the client disconnects or stalls, and when the agent's context stops. */
  readonly stop: Stop;
  /** Bytes, or JSON with BigInts as strings. Waits for a slow client. @throws once stopped */
  send(reply: object): Promise<void>;
  /** The client's next message. @returns null once stopped */
  receive(): Promise<Fields | null>;
  /** The same for bytes. It has no timeout, because the client may be waiting for a tape. */
  receiveBytes(): Promise<Buffer | null>;
}

/** By the request's `kind`. A request counts towards its user's limit until its handler ends. */
export type UserHandlers = Readonly<Record<string, (call: UserCall) => Promise<void>>>;

export function userError(errno: ErrnoName, message: string): ScoutfsError {
  return new ScoutfsError(USER_ERROR, errno, { message });
}

/** Validates the field `inos` of a message. */
export function inosOf({ inos }: Fields): bigint[] {
  const isIno = (ino: unknown): ino is string =>
    typeof ino === 'string' && /^[1-9]\d{0,15}$/.test(ino) && Number.isSafeInteger(Number(ino));
  if (Array.isArray(inos) && inos.length <= MESSAGE_INODES_MAX && inos.every(isIno)) {
    return inos.map(BigInt);
  }
  throw userError('EINVAL', `a request must list at most ${MESSAGE_INODES_MAX} inode numbers`);
}
