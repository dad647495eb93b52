/**
 * Runs the calls that processes on other hosts address to this agent (`state/calls.ts`).
 *
 * Invariants
 *   - all calls run at once, so that the target's queue can put them into tape order
 *   - every agent removes the xattrs of a caller whose lease has expired, which stops its calls
 *   - a context that stops writes no reply, and the next one runs the call again
 */
import type { Lease } from '../../observe/archive/space_protocol.js';
import { Leases, leaseOf } from '../../observe/archive/space_protocol.js';
import type { Fields } from '../../observe/archive/stored.js';
import { textOf } from '../../observe/archive/stored.js';
import { asScoutfsError } from '../../observe/errors.js';
import type { CallKind } from '../state/calls.js';
import { CALLER, pageName, pagesOf, readMessage, writeMessage } from '../state/calls.js';
import { readLeases } from '../state/lease.js';
import { Stop, isFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import { commandTargets } from '../store/drives.js';

/** @param withdrawn stops when the caller no longer waits */
export type Handler = (request: Fields, withdrawn: Stop) => Promise<object>;

export class CallServer {
  /** By ID, until the call is removed. */
  private readonly started = new Map<string, Stop>();
  readonly running = new Set<Promise<void>>();
  private readonly leases: Leases<Lease>;

  constructor(private readonly ctx: Context, private readonly agentId: string,
    private readonly handlers: Record<CallKind, Handler>) {
    this.leases = new Leases(ctx.clock, leaseOf);
    ctx.stop.onStop(() => { for (const withdrawn of this.started.values()) withdrawn.stop(); });
  }

  /**
   * Without a target program, only `archive queue` makes calls, and it can wait one poll longer.
   * @param names a recent listing of the file `agents`, which saves an idle agent its own
   */
  needsPoll(names: readonly string[]): boolean {
    return commandTargets(this.ctx.targets).length > 0 || this.started.size > 0 ||
      names.some((name) => name.startsWith(CALLER)) || pagesOf(names).length > 0;
  }

  async poll(): Promise<void> {
    const { clock, state: { agentsFile }, stop } = this.ctx;
    const names = new Set(await agentsFile.hiddenXattrNames());
    const pages = pagesOf(names);
    // A listing is not atomic, so it can have a call without the lease that was written before it.
    const callers = pages.map(({ caller }) => CALLER + caller);
    const live = await this.liveCallers(new Set([...callers, ...names]));
    for (const { name, caller } of pages) {
      if (!live.has(CALLER + caller) && names.delete(name)) await agentsFile.removeXattr(name);
    }
    for (const [id, withdrawn] of this.started) {
      if (!names.has(pageName('call', id)) && this.started.delete(id)) withdrawn.stop();
    }
    stop.check();
    for (const { id, agent } of pages) {
      if (agent !== this.agentId || this.started.has(id) || !names.has(pageName('call', id)) ||
        names.has(pageName('reply', id))) continue;
      const withdrawn = new Stop(clock);
      this.started.set(id, withdrawn);
      const work: Promise<void> =
        this.run(id, withdrawn).then(() => { this.running.delete(work); });
      this.running.add(work);
    }
  }

  /** Also removes the leases that have expired. */
  private async liveCallers(names: ReadonlySet<string>): Promise<Map<string, Lease>> {
    const { agentsFile } = this.ctx.state;
    const values = await readLeases(agentsFile, CALLER, names);
    const live = this.leases.live(values);
    for (const name of values.keys()) if (!live.has(name)) await agentsFile.removeXattr(name);
    return live;
  }

  private async run(id: string, withdrawn: Stop): Promise<void> {
    const { log, state: { agentsFile }, stop, tuning } = this.ctx;
    try {
      const reply = await this.handle(id, withdrawn).catch((e: unknown) => {
        if (isFatal(e)) throw e;
        return { error: asScoutfsError(e).message };
      });
      if (reply !== null && !withdrawn.stopped) await writeMessage(agentsFile, 'reply', id, reply);
    } catch (e) {
      if (!isFatal(e)) log.warn(`cannot reply to another host: ${asScoutfsError(e).message}`);
      // A later poll runs the call again.
      await stop.sleep(tuning.heartbeatMs);
      this.started.delete(id);
    }
  }

  private async handle(id: string, withdrawn: Stop): Promise<object | null> {
    const request = await readMessage(this.ctx.state.agentsFile, 'call', id);
    if (request === null) return null;
    const kind = textOf(request['kind'], 'kind');
    return Object.hasOwn(this.handlers, kind) ? this.handlers[kind as CallKind](request, withdrawn)
      : { error: `it does not know the call '${kind}'; upgrade it` };
  }
}
