/**
 * The program of scoutfs-mount-retry@.service. Mount units have no `Restart=`, so with `nofail` a
 * host whose storage is late would stay without its volume.
 *
 * Invariants
 *   - it never mounts a volume that has been mounted since the boot, so an unmount is final
 *   - it never mounts after a refusal that needs an administrator (super/refusal.ts)
 */
import { mountUnitOf } from '../../admin/units.js';
import { mountOn } from '../../env/os/mount_table.js';
import { dependentsOf, systemctl, unitProperty, unitsIn } from '../../env/os/systemd.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { backoffMs } from '../../util/async.js';
import { ageText, shellWord } from '../../util/text.js';
import type { CommandIo } from '../command.js';
import { refusalOf, wasMounted, wasRefused } from './supervision.js';

const RETRY_FIRST_MS = 5000;
const RETRY_MAX_MS = 60_000;

/** With this mode, a start never displaces a stop that is already queued. */
async function start(io: CommandIo, ...words: string[]): Promise<void> {
  await systemctl('start', '--job-mode=fail', ...words)
    .catch((e: unknown) => { io.err(asScoutfsError(e).message); });
}

/** Whether an active unit, such as a boot target, wants this one, which has never started. */
async function hasMissedBoot(unit: string): Promise<boolean> {
  if (await unitProperty(unit, 'InactiveExitTimestampMonotonic') !== '0') return false;
  for (const other of await unitsIn(unit, 'WantedBy')) {
    if (await unitProperty(other, 'ActiveState') === 'active') return true;
  }
  return false;
}

/** systemd has dropped their start jobs together with that of the mount. */
async function startDependents(io: CommandIo, mountUnit: string): Promise<void> {
  const units = new Set([mountUnit]);
  for (const unit of units) {
    for (const dependent of await dependentsOf(unit)) units.add(dependent);
    if (unit !== mountUnit && await hasMissedBoot(unit)) await start(io, '--no-block', unit);
  }
}

/** @throws EBUSY after such a refusal */
export async function retryBootMount(io: CommandIo, dir: string): Promise<void> {
  const unit = mountUnitOf(dir);
  const isDue = (): boolean => !wasMounted(dir) && !wasRefused(dir) && mountOn(dir) === null;
  const isDefined = async (): Promise<boolean> =>
    await unitProperty(unit, 'LoadState') === 'loaded';

  for (let attempt = 0; isDue() && await isDefined(); attempt++) {
    const delayMs = backoffMs(RETRY_FIRST_MS, attempt, RETRY_MAX_MS);
    io.err(`${dir}: not mounted; next attempt in ${ageText(delayMs)}; for the cause, run: `
      + `journalctl -u ${shellWord(unit)}`);
    await io.env.clock.sleep(delayMs);
    if (!isDue()) break;

    await start(io, unit);
    if (mountOn(dir) === null) continue;
    io.err(`${dir}: mounted`);
    await startDependents(io, unit);
  }

  if (!wasRefused(dir)) return;
  throw errnoError('EBUSY', `${dir}: the mount is not retried: ${refusalOf(dir)}; then run: `
    + `systemctl start ${shellWord(unit)}`);
}
