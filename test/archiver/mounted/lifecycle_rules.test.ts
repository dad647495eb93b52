/** Lifecycle rules on MinIO: one that deletes archived objects stops releases, and no other. */
import { writeFileSync } from 'node:fs';
import t from 'tap';
import { checkUnclaimed } from '../../../host/admin/setup/archive.js';
import type { Setup } from '../../../host/admin/setup/plan.js';
import type { VolumePlan } from '../../../host/admin/setup/volume.js';
import { parsePolicy } from '../../../host/archiver/policy/parser.js';
import { realEnv } from '../../../host/env/env.js';
import { KEYS } from '../codec_rig.js';
import { outcome, targetOf } from '../conformance.js';
import { SafetyRig, TIMEOUT_MS } from '../safety_rig.js';
import { skipWithoutMinio, startMinio } from '../../lib/minio.js';
import { skipWithoutFuse } from '../../lib/mounted.js';

const EXPIRE = '<Expiration><Days>30</Days></Expiration>';
const RULE = /lifecycle rule "old backups" deletes archived objects from \d{4}-\d\d-\d\d/;

const rule = (prefix: string, action = EXPIRE, status = 'Enabled'): string =>
  `<Rule><ID>old backups</ID><Status>${status}</Status>`
  + `<Filter><Prefix>${prefix}</Prefix></Filter>${action}</Rule>`;

t.setTimeout(TIMEOUT_MS);
t.test('lifecycle rules', { skip: skipWithoutFuse() || skipWithoutMinio() }, async (t) => {
  const minio = await startMinio(t);
  const setRule = (xml: string): Promise<unknown> => minio.client.call({
    method: 'PUT', key: null, query: { lifecycle: '' },
    body: [Buffer.from(`<LifecycleConfiguration>${xml}</LifecycleConfiguration>`)],
  });
  const check = async (prefix: string, settings = ''): Promise<string> => {
    const target = targetOf(minio.target(prefix, settings));
    return outcome(target.checkExpiry?.() ?? Promise.resolve()).finally(() => { target.close(); });
  };

  await t.test('which rules count for an empty target', async (t) => {
    const harmful = [rule(''), rule('p'), rule('p/c/'), rule('p/n/'), rule('p/c/1'),
      rule('', '<Expiration><Date>2099-01-31T00:00:00Z</Date></Expiration>')];
    for (const xml of harmful) {
      await setRule(xml);
      t.match(await check('p'), RULE, xml);
    }

    const harmless = [rule('logs/'), rule('p2/'), rule('p/d/'), rule('', EXPIRE, 'Disabled'),
      rule('').replace('<Prefix></Prefix>', '<Tag><Key>k</Key><Value>v</Value></Tag>'),
      rule('', '<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker>'
        + '</Expiration><NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays>'
        + '</NoncurrentVersionExpiration>')];
    for (const xml of harmless) {
      await setRule(xml);
      t.equal(await check('p'), 'ok', xml);
    }
  });

  await t.test('a dry run of setup refuses the bucket', async (t) => {
    const { targets } = parsePolicy(Buffer.from(`targets: {t: ${minio.target('p')}}`), 'test');
    const setup = { io: { env: realEnv }, args: { flag: (name: string) => name === 'dry-run' } };
    const plan = (): Promise<void> => checkUnclaimed(setup as unknown as Setup, {} as VolumePlan,
      { testable: [...targets], givenFiles: new Map() });
    await setRule(rule(''));
    await t.rejects(plan(), RULE);
    await setRule(rule('logs/'));
    await t.resolves(plan());
  });

  await t.test('a rule that appears later, on an encrypted and locked target', async (t) => {
    const rig = await SafetyRig.mounted(t);
    writeFileSync(rig.path('identity'), KEYS[0].identity, { mode: 0o600 });
    rig.writePolicy({ far: minio.target('a', `lock: 90d, identity: ${rig.path('identity')}, `
      + `encrypt: [${KEYS[0].recipient}, ${KEYS[1].recipient}]`) });
    await setRule(rule(''));
    t.match(rig.archive('init', rig.policy), { status: 1, err: RULE });

    await setRule(rule('logs/'));
    rig.mustArchive('init', rig.policy);
    rig.sh('seq 10000 >file');
    rig.mustArchive('copy', rig.file('file'));
    for (const prefix of ['a/c/', 'a/n/']) {
      await setRule(rule(prefix));
      t.match(rig.archive('release', rig.file('file')), { status: 1, err: /old backups/ });
      t.match(rig.problems(), [RULE]);
    }
    const version = rig.must('stat', '-s', 'data_version', rig.file('file')).trim();
    t.match(rig.scoutfs('release', '-V', version, rig.file('file')).err, RULE);
    t.notOk(rig.isOffline('file'));

    await setRule(rule('logs/'));
    rig.mustArchive('release', rig.file('file'));
    t.ok(rig.isOffline('file'));
  });

  await t.test('the low-level release needs only one copy that lasts', async (t) => {
    const rig = await SafetyRig.mounted(t);
    rig.writePolicy({ far: minio.target('b'), near: rig.folder('near') });
    rig.mustArchive('init', rig.policy);
    rig.sh('seq 10000 >file');
    rig.mustArchive('copy', rig.file('file'));
    await setRule(rule(''));
    const version = rig.must('stat', '-s', 'data_version', rig.file('file')).trim();
    t.match(rig.scoutfs('release', '-V', version, rig.file('file')), { status: 0 });
  });
});
