/**
 * Logs users' opens in a history view, and the reason of each failed request, which the caller
 * cannot learn from its errno.
 *
 * Invariants
 *   - the lines are limited for each user and kind (`users/request_log.ts`)
 *   - no reply waits for a line
 */
import type { Clock } from '../../env/clock.js';
import { decodePath, escapePath } from '../../env/os/path_bytes.js';
import type { Log } from '../../observe/log.js';
import { withTimeout } from '../../util/async.js';
import { printable } from '../../util/text.js';
import { RequestLog } from '../users/request_log.js';
import type { History } from './history.js';
import { TOP, nodeOf, pathText } from './nodes.js';

/** The path can need the target that has just failed. */
const PATH_WAIT_MS = 1000;

export class AccessLog {
  private readonly requests: RequestLog;

  constructor(private readonly history: History, private readonly clock: Clock,
    private readonly log: Log) {
    this.requests = new RequestLog(clock, log);
  }

  opened(uid: number, id: bigint): void {
    this.add(uid, 'open', id, null, (line) => { this.log.info(line); });
  }

  /**
   * @param request the name of its opcode
   * @param name what it has looked up in the node
   */
  failed(uid: number, request: string, id: bigint, name: Buffer | null, reason: string): void {
    this.add(uid, `failed ${request.toLowerCase()}`, id, name, (line) => {
      this.log.warn(`${line}: ${printable(reason)}`);
    });
  }

  flush(): void {
    this.requests.flush();
  }

  private add(uid: number, kind: string, id: bigint, name: Buffer | null,
    write: (line: string) => void): void {
    const subject = this.requests.count(uid, kind);
    if (subject === null) return;

    const path = nodeOf(this.history.listing, id).then(pathText).catch(() => null);
    void withTimeout(this.clock, PATH_WAIT_MS, path).then((text) => {
      const node = text ?? `inode ${id}`;
      const parent = id === TOP ? '' : `${node}/`;
      write(`${subject}, ${name === null ? node : parent + escapePath(decodePath(name))}`);
    });
  }
}
