/**
 * A `Net` whose connections and datagrams require a cluster key.
 *
 * The layers above see only authenticated peers. Unauthenticated connections are limited in time
 * and number. At the limit, the address with the most connections loses its oldest, so that one
 * flooding host cannot lock the other hosts out. Decision 34.
 */
import type { Clock } from '../../env/clock.js';
import { firstOfBusiest } from '../../env/crowding.js';
import type { Endpoint, Net, TcpListener, TcpSocket } from '../../env/net.js';
import type { Random } from '../../env/random.js';
import { errnoError } from '../../observe/errors.js';
import { KeyedDatagrams } from './keyed_datagrams.js';
import { KeyedSocket } from './keyed_socket.js';
import type { KeyRing } from './key_ring.js';

const HANDSHAKE_TIMEOUT_MS = 10_000;
export const HANDSHAKES_MAX = 256;

export interface KeyedNetDeps {
  clock: Clock;
  random: Random;
  ring: KeyRing;
  /** The quorum slots: the only endpoints that exchange datagrams. */
  peers: readonly Endpoint[];
  /**
   * Called for every incoming connection or datagram that is rejected.
   * @param isKeyMismatch given only for datagrams, whose source identifies a slot
   */
  refused(from: Endpoint, why: string, isKeyMismatch?: boolean): void;
}

/** The unauthenticated connections of one listener. */
class Handshakes {
  /** The oldest first. */
  private readonly pending = new Set<KeyedSocket>();
  private isClosed = false;

  constructor(private readonly d: KeyedNetDeps, private readonly accept: (s: TcpSocket) => void) {}

  add(plain: TcpSocket, local: Endpoint): void {
    const { d } = this;
    if (this.pending.size >= HANDSHAKES_MAX) this.evict();
    const timer = d.clock.after(HANDSHAKE_TIMEOUT_MS, () => {
      socket.abort(errnoError('ETIMEDOUT',
        `no cluster key handshake within ${HANDSHAKE_TIMEOUT_MS / 1000} s`));
    });
    const socket = new KeyedSocket(plain, 'server', local, d.ring);
    this.pending.add(socket);
    socket.authenticate((error) => {
      timer.cancel();
      this.pending.delete(socket);
      if (error === null) this.accept(socket);
      // Members probe each other's ports and disconnect at once (leader_reachability.ts).
      else if (!this.isClosed && error.errno !== 'ECONNRESET') {
        d.refused(socket.remote, error.message);
      }
    });
  }

  close(): void {
    this.isClosed = true;
    for (const socket of [...this.pending]) socket.destroy();
  }

  private evict(): void {
    const oldest = firstOfBusiest([...this.pending], ({ remote }) => remote.addr);
    if (oldest === undefined) return;
    this.pending.delete(oldest);
    oldest.abort(errnoError('EBUSY', 'too many unauthenticated connections'));
  }
}

/** Makes all traffic of `net` require a key of the ring. */
export function requireKey(net: Net, d: KeyedNetDeps): Net {
  return {
    async connect(to, opts) {
      const socket = new KeyedSocket(await net.connect(to, opts), 'client', to, d.ring);
      socket.authenticate();
      return socket;
    },
    async listen(at, silenceTimeoutMs, accept): Promise<TcpListener> {
      const handshakes = new Handshakes(d, accept);
      let local = at;
      const listener = await net.listen(at, silenceTimeoutMs, (s) => { handshakes.add(s, local); });
      local = listener.local; // differs for port 0
      return {
        local,
        close() {
          handshakes.close();
          return listener.close();
        },
      };
    },
    async bindUdp(at, received, closed) {
      let keyed: KeyedDatagrams | null = null;
      const socket = await net.bindUdp(at, (bytes, from) => { keyed?.receive(bytes, from); },
        closed);
      keyed = new KeyedDatagrams(socket, { ...d, received });
      return keyed;
    },
    isOnline: (addr) => net.isOnline(addr),
    isLocal: (addr) => net.isLocal(addr),
  };
}
