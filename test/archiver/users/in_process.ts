/** Users' requests without sockets, for tests on a simulated clock. */
import { runAgent } from '../../../host/archiver/agent/agent.js';
import { userHandlers } from '../../../host/archiver/commands/user_handlers.js';
import { Stop } from '../../../host/archiver/stop.js';
import type { Effects } from '../../../host/archiver/store/context.js';
import type { UserRequest } from '../../../host/archiver/users/client.js';
import { AgentCall } from '../../../host/archiver/users/client.js';
import { UserServer } from '../../../host/archiver/users/server.js';
import type { Clock } from '../../../host/env/clock.js';
import type { LocalConnection, Peer } from '../../../host/env/os/agent_socket.js';
import type { Fields } from '../../../host/observe/archive/stored.js';
import { errnoError } from '../../../host/observe/errors.js';
import { silentLog } from '../../../host/observe/log.js';

/** The group of both users. */
export const STAFF = 61000;
export const ALICE: Peer = { uid: 61001, gid: 61001, groups: [61001, STAFF] };
export const BOB: Peer = { uid: 61002, gid: 61002, groups: [61002, STAFF] };
export const ROOT: Peer = { uid: 0, gid: 0, groups: [0] };

/** @returns the client's end and the server's. Each direction buffers one write. */
export function socketPair(client: Peer, server = ROOT): [LocalConnection, LocalConnection] {
  let isClosed = false as boolean;
  const waiting: (() => void)[] = [];
  const changed = (): Promise<void> => new Promise((wake) => { waiting.push(wake); });
  const notify = (): void => { for (const wake of waiting.splice(0)) wake(); };
  const end = (peer: Peer, input: Uint8Array[], output: Uint8Array[]): LocalConnection => ({
    peer,
    chunks: { async next() {
      while (input.length === 0 && !isClosed) await changed();
      const value = input.shift();
      notify();
      return value === undefined ? { done: true, value } : { value };
    } },
    async write(bytes) {
      while (output.length > 0 && !isClosed) await changed();
      if (isClosed) throw errnoError('EPIPE');
      output.push(bytes);
      notify();
    },
    close() {
      isClosed = true;
      notify();
    },
  });
  const [up, down] = [[], []];
  return [end(server, down, up), end(client, up, down)];
}

export class TestServer extends UserServer {
  constructor(private readonly time: Clock, log = silentLog) {
    super(time, log);
  }

  /** Runs an agent with the product's handlers. */
  static withAgent(effects: Effects, stop = new Stop(effects.clock)): TestServer {
    const server = new TestServer(effects.clock, effects.log);
    void runAgent(effects, stop, { onStart: (w) => { server.attach(w.ctx, userHandlers(w)); } });
    return server;
  }

  connect(peer: Peer): LocalConnection {
    const [client, server] = socketPair(peer);
    this.accept(server);
    return client;
  }

  call(peer: Peer, request: UserRequest): Promise<AgentCall> {
    return AgentCall.open(
      { clock: this.time, connect: () => Promise.resolve(this.connect(peer)) }, request);
  }

  async replies(peer: Peer, request: UserRequest): Promise<(Fields | Buffer)[]> {
    const all = [];
    for await (const reply of await this.call(peer, request)) all.push(reply);
    return all;
  }
}
