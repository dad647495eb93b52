/** The agent's status and its hourly check of the targets find what leaves no recovery point. */
import type { Test } from 'tap';
import t from 'tap';
import { Monitor, Stats } from '../../host/archiver.js';
import type { ArchiveStatus } from '../../host/archiver/commands/status.js';
import { StatusReader } from '../../host/archiver/commands/status.js';
import { recoveryPointSec } from '../../host/archiver/commands/status_recovery_point.js';
import { REPAIR, encodeCopy, ledgerIds, ledgerPath, objectName, readLedger }
  from '../../host/archiver/state/ledger.js';
import { readTenure, writeTenure } from '../../host/archiver/state/tenure.js';
import { TargetError } from '../../host/archiver/targets/target.js';
import { HOUR_MS, MINUTE_MS } from '../../host/archiver/tuning.js';
import type { AgentReport } from '../../host/observe/archive/agent_report.js';
import { parseReport } from '../../host/observe/archive/agent_report.js';
import { encodeJson } from '../../host/observe/archive/stored.js';
import { KEYS } from './codec_rig.js';
import { archive, put, rebuildIn, takeover } from './restore/site.js';
import { AT_ONCE, ONE, ON_DEMAND, Scene, TWO } from './scene.js';
import { archived } from './scene_steps.js';

const encrypted = (keys: string): string =>
  `targets: {near: {folder: /n, identity: /id, ${keys}}}\n${ON_DEMAND}`;

/** Records that each copy lacks all its members, and marks the containers for repair. */
function addGaps(s: Scene): Promise<void> {
  return s.with(async ({ volume }) => {
    for await (const id of ledgerIds(volume)) {
      await using file = await volume.openPath(ledgerPath(id));
      for (const copy of (await readLedger(volume, id))?.copies ?? []) {
        await file?.setXattr(objectName('copy', copy),
          encodeCopy({ ...copy, gaps: [[0, copy.size]] }));
      }
      await file?.setXattr(REPAIR, encodeJson({}));
    }
  });
}

/** @returns the key of an owner record that is newer than the volume's */
function addForeignOwner({ objects }: Scene['near']): string {
  const [key = '', record] = [...objects].find(([each]) => each.includes('/owner.')) ?? [];
  const foreign = key.replace(/owner\.\d+/, 'owner.99');
  if (record !== undefined) objects.set(foreign, record);
  return foreign;
}

function statusOf(s: Scene): Promise<ArchiveStatus> {
  s.cluster.commitAll();
  return s.with((ctx) => new StatusReader(ctx).read({}));
}

/** @returns a function that waits, and then returns the latest report */
function startMonitor(t: Test, s: Scene, effects = s.effects()):
(waitMs: number) => Promise<AgentReport> {
  let report = '';
  const monitor = new Monitor(effects, new Stats(), true, async (text) => { report = text; });
  monitor.start();
  t.teardown(() => monitor.end());

  return async (waitMs) => {
    await s.clock.advance(waitMs);
    return parseReport(report);
  };
}

void t.test('a released file in a gap of its only copy', async (t) => {
  const s = await archived(ONE + AT_ONCE);
  t.hasStrict(await statusOf(s), { noData: { files: 0 } });

  await addGaps(s);
  t.hasStrict(await statusOf(s),
    { lost: { containers: 0 }, noData: { files: 1 }, uninspectedContainers: 0 });
});

void t.test('only 16 partial containers are searched, and the rest is counted', async (t) => {
  const s = await archived(ONE + ON_DEMAND);
  for (let nr = 1; nr < 18; nr++) {
    await s.write(`f${nr}`);
    await s.once();
  }

  await addGaps(s);
  t.hasStrict(await statusOf(s), { noData: { files: 0 }, uninspectedContainers: 2 });
});

void t.test('a volume that does not own the archive', async (t) => {
  for (const isDrill of [false, true]) {
    const s = await archived(ONE + ON_DEMAND);
    await s.with(async ({ volume }) => {
      const tenure = await readTenure(volume);
      if (tenure !== null && isDrill) await writeTenure(volume, { ...tenure, isDrill });
    });

    s.agent();
    await s.clock.advance(60_000);
    t.equal(recoveryPointSec(await statusOf(s)) === null, isDrill);
  }
});

void t.test('a target that has not responded since the start of the agent', async (t) => {
  const s = await archived(ONE + ON_DEMAND);
  const response = s.clock.sleep(15_000);
  s.near.onStep = () => response;
  const reportAfter = startMonitor(t, s);

  const waiting = await reportAfter(10_000);
  t.equal(waiting.targets[0]?.unprobed, true);
  t.equal(waiting.recoveryPointSec, undefined);

  const probed = await reportAfter(20_000);
  t.equal(probed.targets[0]?.unprobed, undefined);
  t.type(probed.recoveryPointSec, 'number');
});

void t.test('the agent notices within an hour that a target has lost its objects', async (t) => {
  const s = await archived(ONE + ON_DEMAND);
  const reportAfter = startMonitor(t, s);
  t.type((await reportAfter(10_000)).recoveryPointSec, 'number');

  const containers = [...s.near.objects].filter(([key]) => key.startsWith('c/'));
  for (const [key] of containers) s.near.objects.delete(key);
  const lost = await reportAfter(HOUR_MS);
  t.equal(lost.targets[0]?.lacksObjects, true);
  t.equal(lost.recoveryPointSec, undefined);

  for (const [key, object] of containers) s.near.objects.set(key, object);
  const returned = await reportAfter(2 * MINUTE_MS);
  t.equal(returned.targets[0]?.lacksObjects, false, 'and their return');
  t.type(returned.recoveryPointSec, 'number');
});

void t.test('an outage neither ends that finding nor replaces the check', async (t) => {
  const s = await archived(TWO + ON_DEMAND);
  for (const key of s.containers(s.far)) s.far.objects.delete(key);
  s.far.failing = 'down';
  const reportAfter = startMonitor(t, s);
  const farOf = ({ targets }: AgentReport) => targets.find(({ name }) => name === 'far');

  for (const round of ['at the start', 'after the finding']) {
    s.far.failing = 'down';
    const outage = farOf(await reportAfter(20 * MINUTE_MS));
    t.equal(outage?.lacksObjects, round === 'at the start' ? undefined : true);

    s.far.failing = null;
    const report = await reportAfter(2 * MINUTE_MS);
    t.hasStrict(farOf(report), { state: 'up', lacksObjects: true }, `an outage ${round}`);
    t.equal(report.recoveryPointSec, undefined);
  }

  let requests = 0;
  s.near.onStep = ({ phase }) => { if (phase === 'begin') requests++; };
  await reportAfter(HOUR_MS);
  t.ok(requests <= 60, `a lasting fault causes few requests: ${requests} in an hour`);
});

void t.test('an idle agent notices a lost or replaced identity file', async (t) => {
  const [own, offline, other] = KEYS;
  const s = await archived(encrypted(`encrypt: [${own.recipient}, ${offline.recipient}]`));
  const reportAfter = startMonitor(t, s);
  await reportAfter(10_000);

  for (const spoil of [() => s.secrets.delete('/id'), () => s.secrets.set('/id', other.identity)]) {
    spoil();
    const lost = await reportAfter(2 * MINUTE_MS);
    t.equal(lost.targets[0]?.lacksIdentity, true);
    t.equal(lost.recoveryPointSec, undefined);

    s.secrets.set('/id', own.identity);
    const restored = await reportAfter(15_000);
    t.equal(restored.targets[0]?.lacksIdentity, undefined);
    t.type(restored.recoveryPointSec, 'number');
  }
});

void t.test('and the loss of the identity from before a key change', async (t) => {
  const [old, offline, current] = KEYS;
  const s = await archived(encrypted(`encrypt: [${old.recipient}, ${offline.recipient}]`));
  s.secrets.set('/id', `${old.identity}\n${current.identity}`);
  await s.setPolicy(
    encrypted(`encrypt: [${current.recipient}, ${offline.recipient}], trust: ${old.recipient}`));
  await s.write('new');
  await s.once();
  const reportAfter = startMonitor(t, s);
  t.type((await reportAfter(10_000)).recoveryPointSec, 'number');

  s.secrets.set('/id', current.identity);
  const lost = await reportAfter(2 * MINUTE_MS);
  t.equal(lost.targets[0]?.lacksIdentity, true);
  t.equal(lost.recoveryPointSec, undefined);
});

void t.test('a target that refuses the sample leaves no recovery point', async (t) => {
  const s = await archived(ONE + ON_DEMAND);
  s.near.onStep = ({ key }) => {
    if (key.startsWith('c/')) throw new TargetError('refused', 'near', 'access denied');
  };

  const { recoveryPointSec, targets } = await startMonitor(t, s)(MINUTE_MS);
  t.equal(recoveryPointSec, undefined);
  t.strictSame([targets[0]?.state, targets[0]?.unprobed], ['refused', undefined]);
});

void t.test('an agent that starts during an outage knows nothing about the objects', async (t) => {
  const s = await archived(ONE + ON_DEMAND);
  s.near.failing = 'down';

  t.hasStrict((await startMonitor(t, s)(MINUTE_MS)).targets, [{ state: 'down', unprobed: true }]);
});

void t.test('a new agent claims no recovery point for an archive of another volume', async (t) => {
  const s = await archived(ONE + ON_DEMAND);
  addForeignOwner(s.near);

  const report = await startMonitor(t, s)(10_000);
  t.equal(report.lacksOwnership, true);
  t.equal(report.recoveryPointSec, undefined);
});

void t.test('an outage of the target that shows the other owner is no repair', async (t) => {
  const s = await archived(TWO + ON_DEMAND);
  const foreign = addForeignOwner(s.far);
  const reportAfter = startMonitor(t, s);
  t.equal((await reportAfter(10_000)).lacksOwnership, true);

  s.far.failing = 'down';
  t.equal((await reportAfter(20 * MINUTE_MS)).lacksOwnership, true);

  s.far.failing = null;
  s.near.failing = 'down';
  t.equal((await reportAfter(20 * MINUTE_MS)).lacksOwnership, true);

  s.far.objects.delete(foreign);
  t.equal((await reportAfter(20 * MINUTE_MS)).lacksOwnership, undefined,
    'the outage of another target does not hide the repair');
});

void t.test('no recovery point if a target has old parts of another history', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await put(s.mount, { old: 'old' });
  await archive(s);
  const shared = new Set(s.near.objects.keys());
  await put(s.mount, { dead: 'dead' });
  await archive(s);
  const away = [...s.near.objects].filter(([key]) => !shared.has(key) && !key.includes('/owner.'));
  for (const [key] of away) s.near.objects.delete(key);

  const { mount } = await rebuildIn(s);
  await takeover(s, mount.volume());
  for (let nr = 0; nr < 14; nr++) {
    await put(mount, { work: `version ${nr}` });
    await archive(s, mount);
  }
  for (const [key, object] of away) s.near.objects.set(key, object);

  const report = await startMonitor(t, s, s.effects(mount.volume()))(4 * MINUTE_MS);
  t.equal(report.lacksOwnership, true, 'also after several checks');
});

void t.test('nor before all parts of every target have been listed', async (t) => {
  const s = await archived(TWO + ON_DEMAND);
  const reportAfter = startMonitor(t, s);
  let listings = 0;
  // The first listing has the newest parts, and the second one all.
  s.far.onStep = ({ op, phase }) => {
    const isSecond = op === 'list' && phase === 'begin' && ++listings === 2;
    if (isSecond) throw new TargetError('down', 'far', 'connection reset');
  };

  const failed = await reportAfter(9000);
  t.equal(failed.recoveryPointSec, undefined);
  t.equal(failed.targets.find(({ name }) => name === 'far')?.state, 'down', 'with its cause');
  t.type((await reportAfter(2 * MINUTE_MS)).recoveryPointSec, 'number', 'the retry succeeds');
});

void t.test('a target that can be read but not listed is reported as failing', async (t) => {
  const s = await archived(ONE + ON_DEMAND);
  const reportAfter = startMonitor(t, s);
  await reportAfter(10_000);

  let isDenied = true;
  s.near.onStep = ({ op }) => {
    if (isDenied && op === 'list') throw new TargetError('refused', 'near', 'access denied');
  };
  await reportAfter(HOUR_MS);

  const states = new Set();
  for (let nr = 0; nr < 40; nr++) states.add((await reportAfter(MINUTE_MS)).targets[0]?.state);
  t.strictSame([...states], ['refused']);

  isDenied = false;
  const repaired = await reportAfter(17 * MINUTE_MS);
  t.equal(repaired.targets[0]?.state, 'up');
  t.type(repaired.recoveryPointSec, 'number');
});
