/**
 * Checks for the agent's report that this host can decrypt its encrypted targets. An idle agent
 * never uses its identities, and would not notice their loss.
 *
 * Invariants
 *   - it sends no request to a target
 *   - it reads ledgers only at its start, when the identities change, and until a check passes
 */
import { REPORT_EVERY_MS } from '../../observe/archive/agent_report.js';
import type { Keyring } from '../codec/keyring.js';
import type { PooledTarget } from '../pool/target_pool.js';
import type { Context } from '../store/context.js';
import { UnavailableError } from '../targets/target.js';
import { MINUTE_MS } from '../tuning.js';
import { sampledCopies } from './status_objects.js';

/** The last container that needs a lacking identity can expire. */
const RETRY_MS = 16 * MINUTE_MS;

/** The public keys of this host's identities, as one string. */
async function recipientsOf(keys: Keyring): Promise<string> {
  const identities = await keys.identities().catch(() => []);
  return identities.map(({ recipient }) => recipient).join();
}

export class IdentityWatch {
  /** A target has no entry while nothing is known about it. */
  readonly lacksIdentity = new Map<PooledTarget, boolean>();

  constructor(private readonly ctx: Context) {}

  async run(target: PooledTarget): Promise<void> {
    const { stop, effects: { clock } } = this.ctx;
    const keys = target.codec?.keys;
    if (keys == null) {
      this.lacksIdentity.set(target, false);
      return;
    }

    let checked: { recipients: string; atMs: number } | undefined;
    const isFine = (): boolean => this.lacksIdentity.get(target) === false;
    while (!stop.stopped) {
      const recipients = await recipientsOf(keys);
      const atMs = clock.monotonicMs();
      if (checked?.recipients !== recipients || (!isFine() && atMs - checked.atMs >= RETRY_MS)) {
        await this.check(target, keys);
        checked = { recipients, atMs };
      }

      await stop.sleep(isFine() ? MINUTE_MS : REPORT_EVERY_MS);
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
      // The monitor's status read reports a volume that fails.
      if (e instanceof UnavailableError) this.lacksIdentity.set(target, true);
      else this.lacksIdentity.delete(target);
    }
  }
}
