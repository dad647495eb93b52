/**
 * Checks for the agent's report that this host can decrypt its encrypted targets. An idle agent
 * never uses its identities, and would not notice their loss.
 *
 * Invariants
 *   - it sends no request to a target
 *   - it reads ledgers only hourly, when the identities change, and while it has no result
 */
import { REPORT_EVERY_MS } from '../../observe/archive/agent_report.js';
import type { Keyring } from '../codec/keyring.js';
import type { PooledTarget } from '../pool/target_pool.js';
import type { Context } from '../store/context.js';
import { UnavailableError } from '../targets/target.js';
import { HOUR_MS, MINUTE_MS } from '../tuning.js';
import { sampledCopies } from './status_objects.js';

/** The public keys of this host's identities, as one string. */
async function recipientsOf(keys: Keyring): Promise<string> {
  const identities = await keys.identities().catch(() => []);
  return identities.map(({ recipient }) => recipient).join();
}

export class IdentityWatch {
  /** A target has no entry while nothing is known about it. */
  readonly lacksIdentity = new Map<PooledTarget, boolean>();

  constructor(private readonly ctx: Context, private readonly onError: (e: unknown) => void) {}

  async run(target: PooledTarget): Promise<void> {
    const { stop, effects: { clock } } = this.ctx;
    const keys = target.codec?.keys;
    if (keys == null) {
      this.lacksIdentity.set(target, false);
      return;
    }

    let checked: { recipients: string; atMs: number } | undefined;
    while (!stop.stopped) {
      const recipients = await recipientsOf(keys);
      const atMs = clock.monotonicMs();
      const isCurrent = checked?.recipients === recipients && atMs - checked.atMs < HOUR_MS;
      if (!isCurrent || !this.lacksIdentity.has(target)) {
        await this.check(target, keys);
        checked = { recipients, atMs };
      }

      await stop.sleep(this.lacksIdentity.get(target) === true ? REPORT_EVERY_MS : MINUTE_MS);
    }
  }

  /** After a key change, the old container of the sample needs the earlier identity. */
  private async check(target: PooledTarget, keys: Keyring): Promise<void> {
    try {
      await keys.writer();
      const { newest, oldest } = await sampledCopies(this.ctx, [target.name]);
      for (const { copy } of [...newest, ...oldest]) await target.codec?.checkKeyFor(copy.encoding);
      this.lacksIdentity.set(target, false);
    } catch (e) {
      if (e instanceof UnavailableError) this.lacksIdentity.set(target, true);
      else this.fail(target, e);
    }
  }

  /** An error of the volume proves nothing about the identities. */
  private fail(target: PooledTarget, e: unknown): void {
    this.lacksIdentity.delete(target);
    this.onError(e);
  }
}
