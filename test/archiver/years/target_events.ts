/**
 * Events of targets and of the policy. The administrator follows the manual and respects refusals.
 *
 * Invariant: there is no double fault. An event destroys a copy only while every version was
 * reported on two targets, and the manager runs before the next one is destroyed.
 */
import { DAY_MS, HOUR_MS, MINUTE_MS } from '../../../host/archiver/tuning.js';
import { KEYS } from '../codec_rig.js';
import type { Routine } from './routine.js';
import { accepted } from './routine.js';
import type { TargetEntry } from './site.js';

/** Repeats a step on the following days if it refuses. Only the last attempt may confirm it. */
async function patiently(r: Routine, step: (confirm: boolean) => Promise<unknown>,
  mayConfirm = false): Promise<void> {
  for (let days = 0; days < 3; days++) {
    if (await accepted(step(false))) return;
    r.site.count('refusals');
    await r.wait(DAY_MS);
    await r.run();
  }
  await step(mayConfirm);
}

/** Runs the manager until `status` shows no incomplete target. */
async function fill(r: Routine): Promise<void> {
  for (let days = 0; ; days++) {
    await r.run();
    const { isIncomplete, problems } = await r.product.status();
    if (!isIncomplete) return;
    if (days === 3) throw new Error(`a target stays incomplete: ${problems.join('; ')}`);
    await r.wait(DAY_MS);
  }
}

function twoTargets({ site }: Routine): TargetEntry[] {
  return [...site.settings.targets, site.newTarget(false)].slice(0, 2);
}

/** Gives all files two targets, and believes `status` that those have all versions. */
async function makeRedundant(r: Routine): Promise<void> {
  if (r.oracle.isRedundant) return;
  const targets = twoTargets(r);
  await r.setPolicy({ targets, homeCopies: null, copies: targets.map(({ name }) => name) });
  await fill(r);
  r.oracle.noteFilled();
}

/** Reads the remaining copies first, if `forget` asks for that. */
async function forget({ product }: Routine, name: string, confirm: boolean): Promise<void> {
  await product.forget(name, confirm).catch(async (e: unknown) => {
    if (!String(e).includes('have not been read recently')) throw e;
    await product.verify();
    await product.forget(name, confirm);
  });
}

/** "Add, replace or retire a target" in docs/archiver.md. */
async function replace(r: Routine, old: TargetEntry): Promise<void> {
  const { site, site: { settings: { targets, copies, homeCopies } } } = r;
  const added = site.newTarget(old.isEncrypted);
  const swap = (name: string): string => (name === old.name ? added.name : name);
  await r.setPolicy({ targets: [...targets, added], copies: copies.map(swap),
    homeCopies: homeCopies?.map(swap) ?? null });
  await fill(r);

  // A dump records objects that have expired since, and a lost target cannot show that it lacks
  // them (reference/archive-commands.md). The oracle still requires every version afterwards.
  const mayConfirm = old.storage.isScrapped && site.production.isFromDump;
  const remaining = targets.map((t) => (t === old ? added : t));
  await patiently(r, (confirm) => forget(r, old.name, confirm), mayConfirm);
  await patiently(r, (confirm) => r.setPolicy({ targets: remaining }, confirm), mayConfirm);
  old.storage.isScrapped = true;
  await r.run();
}

/** Leaves a container that only an earlier version needs. */
async function makeHistory(r: Routine, path = r.newPath()): Promise<void> {
  await r.write(path);
  await r.archive();
  await r.change(path);
  await r.archive();
  await r.wait(r.site.pick([MINUTE_MS, 2 * DAY_MS]));
}

export async function retiredTarget(r: Routine): Promise<void> {
  await makeHistory(r);
  await replace(r, r.site.pick(r.site.settings.targets));
}

/** A target is retired while two rules have one target each. Afterwards both get everything. */
export async function retiredUnderTwoRules(r: Routine): Promise<void> {
  const { site } = r;
  const targets = twoTargets(r);
  const names = targets.map(({ name }) => name);
  await r.setPolicy({ targets, homeCopies: names.slice(0, 1), copies: names.slice(1) });
  for (const prefix of ['f', 'home/f']) await makeHistory(r, site.unique(prefix));
  await replace(r, site.pick(targets));
  await r.oracle.auditAll();
  await makeRedundant(r);
  await r.oracle.auditAll(site.pick(site.settings.targets));
}

export async function lostTarget(r: Routine): Promise<void> {
  await makeRedundant(r);
  await makeHistory(r);
  const target = r.site.pick(r.site.settings.targets);
  r.site.trace(`fault: ${target.name} is lost`);
  r.site.count('targets lost');
  target.storage.isScrapped = true;
  await replace(r, target);
}

/** Archiving continues after the copy. The administrator copies again only after a complaint. */
export async function movedTarget(r: Routine): Promise<void> {
  const { site } = r;
  const [old, storage] = [site.pick(site.settings.targets), site.newStorage()];
  storage.copyFrom(old.storage, 'mirror');
  await r.wait(site.pick([HOUR_MS, 2 * DAY_MS]));
  for (let left = site.below(3); left > 0; left--) await r.work();
  const targets = site.settings.targets.map((t) => (t === old ? { ...t, storage } : t));
  if (!await accepted(r.setPolicy({ targets }))) {
    site.count('refusals');
    storage.copyFrom(old.storage, 'mirror');
    await r.setPolicy({ targets });
  }
  if ((await r.run()).length > 0 || (await r.product.status()).problems.length > 0) {
    site.trace(`rsync --ignore-existing ${old.storage.path} ${storage.path}`);
    storage.copyFrom(old.storage, 'add missing');
    await r.product.verify();
    await fill(r);
  }
  old.storage.isScrapped = true;
}

/** A target's storage returns to a snapshot, and nobody tells the administrator. */
export async function rolledBackTarget(r: Routine): Promise<void> {
  const { site } = r;
  await makeRedundant(r);
  const [target, snapshot] = [site.pick(site.settings.targets), site.newStorage()];
  const { name, storage } = target;
  snapshot.copyFrom(storage, 'mirror');
  for (let left = 2; left > 0; left--) {
    await r.work();
    await r.wait(site.pick([HOUR_MS, 3 * DAY_MS]));
  }
  site.trace(`fault: ${name} is rolled back`);
  site.count('targets rolled back');
  storage.copyFrom(snapshot, 'mirror');
  await r.run();
  await r.wait(HOUR_MS);
  await fill(r);
  await r.oracle.auditAll(target);
}

/**
 * An object shows its size, but every read fails. On an only target it is the new copy of a file
 * that is still online, so that the volume has the second copy.
 */
export async function unreadableObject(r: Routine): Promise<void> {
  const { site } = r;
  const { name, storage } = site.pick(site.settings.targets);
  let keys = storage.containers;
  if (!r.oracle.isRedundant) {
    const [path, before] = [r.newPath(), keys];
    await r.write(path);
    await r.product.copy([path]);
    keys = storage.containers.filter((key) => !before.includes(key));
  }
  if (keys.length === 0) return;
  const key = site.pick(keys);
  site.trace(`fault: ${name} ${key} is unreadable`);
  site.count('objects unreadable');
  storage.unreadable.add(key);
  for (let left = 2; left > 0; left--) {
    await r.product.verify();
    await r.wait(site.pick([MINUTE_MS, DAY_MS]));
  }
  await r.release();
  await fill(r);
  await r.archive();
}

/** From now on one target refuses deletions. */
export async function appendOnlyTarget(r: Routine): Promise<void> {
  const { targets } = r.site.settings;
  if (!targets.some(({ storage }) => storage.isAppendOnly)) {
    r.site.pick(targets).storage.isAppendOnly = true;
  }
  await r.work();
}

/** "Changing keys" in docs/encryption.md, steps 1 to 3. The nodes alternate between two keys. */
export async function keyRotation(r: Routine): Promise<void> {
  const { site } = r;
  const [old, next] =
    site.settings.recipient === KEYS[0].recipient ? [KEYS[0], KEYS[2]] : [KEYS[2], KEYS[0]];
  site.secrets.set('/id', `${old.identity}\n${next.identity}`);
  await r.setPolicy({ recipient: next.recipient, trust: [old.recipient] });
  if (site.oneIn(2)) for (const path of r.paths) await r.write(path);
  await r.work();
}

/** Step 4: the old identity leaves the nodes as soon as `status` allows it. */
export async function dropOldIdentity({ site, product }: Routine): Promise<void> {
  const { recipient } = site.settings;
  const identity = KEYS.find((key) => key.recipient === recipient)?.identity ?? '';
  if (site.secrets.get('/id') === identity) return;
  if (!(await product.status()).keys.every((line) => line.includes(recipient))) return;
  site.trace('the old identity is removed');
  site.count('identities removed');
  site.secrets.set('/id', identity);
}

/** As with `6m` for six months. It is never confirmed, and is corrected within a week. */
export async function mistakenKeep(r: Routine): Promise<void> {
  const { site, site: { settings: { keepMs } } } = r;
  if (!await accepted(r.setPolicy({ keepMs: site.pick([6 * MINUTE_MS, DAY_MS]) }))) return;
  for (let left = 1 + site.below(3); left > 0; left--) {
    await r.run();
    await r.wait(site.pick([HOUR_MS, 2 * DAY_MS]));
  }
  await r.setPolicy({ keepMs });
  await r.run();
}

export async function changedKeep(r: Routine, days = r.site.pick([30, 90, 365, Infinity])):
Promise<void> {
  await r.oracle.auditAll();
  await r.setPolicy({ keepMs: days * DAY_MS }, true);
  r.oracle.setKeep(days * DAY_MS);
  await r.run();
}

/** For days or months, the rule names too few targets or none. */
export async function mistakenRule(r: Routine): Promise<void> {
  const { site, site: { settings: { copies } } } = r;
  const omitted = site.pick(copies);
  const wrong = site.oneIn(2) ? [] : copies.filter((name) => name !== omitted);
  if (!await accepted(r.setPolicy({ copies: wrong }))) return;
  for (let left = 2; left > 0; left--) {
    await r.work();
    await r.wait(site.pick([1, 6, 45]) * DAY_MS);
  }
  await r.setPolicy({ copies });
  await r.archive();
  await fill(r);
}

/** Deletes all files. After `keep`, every container must go where deletions are allowed. */
export async function finalExpiry(r: Routine): Promise<void> {
  const { site } = r;
  if (site.settings.keepMs === Infinity) await r.setPolicy({ keepMs: 30 * DAY_MS }, true);
  for (const path of [...site.production.files.keys()]) r.remove(path);
  let kept: string[] = [];
  // An unfinished upload is abandoned after a week, and a sweep can depend on the one before.
  for (const waitMs of [8 * DAY_MS, 2 * DAY_MS, r.pastKeepMs, 2 * DAY_MS]) {
    await site.clock.advance(waitMs);
    await r.run();
    kept = site.settings.targets.filter(({ storage }) => !storage.isAppendOnly)
      .flatMap(({ name, storage }) => storage.containers.map((key) => `${name} ${key}`))
      .filter((object) => !site.deleted.has(object) && !site.orphans.has(object));
    if (kept.length === 0) break;
  }
  site.count('expiries checked');
  if (kept.length === 0) return;
  site.violate('expired data kept', `${kept.length} containers remain, such as ${kept[0] ?? ''}`);
}
