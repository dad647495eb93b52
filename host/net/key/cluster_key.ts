/**
 * Cluster keys: the key file, key ids, and the secrets derived from a key.
 *
 *   # comment
 *   scoutfs-key-1:<64 hexadecimal digits>      one key per line, the newest last
 *
 * Two nodes communicate if they have any key in common, which allows rotation node by node. A key
 * is never used directly: each purpose and each volume has its own secret (HKDF). The id is public
 * and the same for all volumes. No message quotes a line of the file. Spec: cluster-key.md 1.
 */
import { hkdfSync } from 'node:crypto';
import { readSecretFile } from '../../env/os/secret_file.js';
import { ScoutfsError, errnoError } from '../../observe/errors.js';
import { hex16, shellWord } from '../../util/text.js';

export const KEY_BYTES = 32;
export const KEY_ID_BYTES = 8;
export const KEYS_MAX = 4;
const KEY_PREFIX = 'scoutfs-key-1:';
const KEY_LINE = new RegExp(`^${KEY_PREFIX}([0-9a-f]{${2 * KEY_BYTES}})$`, 'i');

/** Starts the first bytes of a keyed connection and every keyed datagram. */
export const KEYED_MAGIC = Buffer.from('SCOUTKY1');
/** The code of errors that mean that two nodes have no key in common. */
export const KEY_MISMATCH = 'CLUSTER_KEY';
/** The code for a server that has closed without an offer: it has no key, or it is stopping. */
export const KEY_NOT_OFFERED = 'CLUSTER_KEY_NOT_OFFERED';

/** The secrets of one key on one volume. Plain data, so that it can be sent to a thread. */
export interface VolumeKey {
  id: string;
  tcpSecret: Uint8Array;
  udpSecret: Uint8Array;
}

export class ClusterKey {
  /** In hexadecimal. */
  readonly id: string;
  readonly #bytes: Uint8Array;

  constructor(bytes: Uint8Array) {
    this.#bytes = bytes;
    this.id = this.derive('id', KEY_ID_BYTES).toString('hex');
  }

  /** The key's line in a key file. */
  line(): string {
    return KEY_PREFIX + Buffer.from(this.#bytes).toString('hex');
  }

  forVolume(fsid: bigint): VolumeKey {
    const secret = (purpose: string): Buffer => this.derive(`${purpose} ${hex16(fsid)}`, KEY_BYTES);
    return { id: this.id, tcpSecret: secret('tcp'), udpSecret: secret('udp') };
  }

  private derive(info: string, lenBytes: number): Buffer {
    return Buffer.from(hkdfSync('sha256', this.#bytes, KEYED_MAGIC, info, lenBytes));
  }
}

/** The keys in a key file's text, the newest last. @throws EINVAL naming the line */
export function parseKeys(path: string, text: string): ClusterKey[] {
  const keys = new Map<string, ClusterKey>();
  for (const [i, line] of text.split('\n').entries()) {
    const content = line.replace(/#.*/s, '').trim();
    if (content === '') continue;
    const digits = KEY_LINE.exec(content)?.[1];
    if (digits === undefined) {
      throw errnoError('EINVAL', `${path}: line ${i + 1}: not a cluster key (${KEY_PREFIX} and ${
        2 * KEY_BYTES} hexadecimal digits): copy the file that scoutfs keygen created`);
    }
    const key = new ClusterKey(Buffer.from(digits, 'hex'));
    keys.set(key.id, key);
    if (keys.size > KEYS_MAX) {
      throw errnoError('EINVAL', `${path}: more than ${KEYS_MAX} keys: remove the old ones`);
    }
  }
  if (keys.size === 0) {
    throw errnoError('EINVAL',
      `${path}: contains no key: remove it, and run scoutfs keygen ${shellWord(path)}`);
  }
  return [...keys.values()];
}

/** @throws a one-line error if the file is unreadable, invalid or accessible to other users */
export async function readKeys(path: string): Promise<ClusterKey[]> {
  return parseKeys(path, await readSecretFile(path));
}

/** Whether a connection or datagram that starts with these bytes comes from a node with a key. */
export function isKeyed(bytes: Uint8Array): boolean {
  return KEYED_MAGIC.equals(bytes.subarray(0, KEYED_MAGIC.length));
}

const MISMATCH_TEXT = 'cluster key mismatch';

/** Whether a line of the control file of pending waits is about a key mismatch. */
export function namesKeyMismatch(text: string): boolean {
  return text.includes(MISMATCH_TEXT);
}

const SAME_OPTION = 'give all mounts the same cluster_key option';
const KEYLESS_PEERS = "to admit upstream's module or an older release, mount with " +
  'cluster_key=none on every host that runs this release';

/** Why a node without a key refuses keyed traffic. */
export const PEER_HAS_KEY =
  `${MISMATCH_TEXT}: the peer uses a cluster key, and this mount has none; ${SAME_OPTION}`;

export function keyMismatch(why: string): ScoutfsError {
  return new ScoutfsError(KEY_MISMATCH, 'EACCES', { message: `${MISMATCH_TEXT}: ${why}` });
}

/** For a server that keeps closing connections with KEY_NOT_OFFERED. */
export function serverLacksKey(): ScoutfsError {
  return keyMismatch('the peer closed the connection without offering a key: it has none, or its ' +
    'peer_networks exclude this host; to join a cluster without a key, mount with ' +
    'cluster_key=none');
}

/** Why a node with a key refuses plain traffic. */
export function peerLacksKey(): ScoutfsError {
  return keyMismatch(`this mount uses a cluster key, and the peer offered none; ${KEYLESS_PEERS}`);
}

export function noCommonKey(theirs: readonly string[], ours: readonly string[]): ScoutfsError {
  return keyMismatch(`the peer has key ${theirs.join(', ')}, this mount has ${
    ours.join(', ')}; ${SAME_OPTION}`);
}
