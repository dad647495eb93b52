/** Which lifecycle configurations stop releases, in the forms that the providers return. */
import type { Test } from 'tap';
import t from 'tap';
import { outcome } from './conformance.js';
import type { MockReply } from './mock_s3.js';
import { errorReply } from './mock_s3.js';
import { setup } from './s3_rig.js';

const CREATED = 'Wed, 01 Jan 2025 00:00:00 GMT';

const xml = (name: string, content: string | number = ''): string =>
  `<${name}>${content}</${name}>`;
const s3Rule = (content: string, status = 'Enabled'): string =>
  xml('Rule', xml('ID', 'r') + xml('Status', status) + content);
const googleRule = (conditions: string, action = 'Delete'): string =>
  xml('Rule', xml('Action', xml(action)) + xml('Condition', conditions));
const configuration = (rules: string): MockReply =>
  ({ status: 200, body: xml('LifecycleConfiguration', rules) });

const EXPIRE = xml('Expiration', xml('Days', 30));
const AGE = xml('Age', 30);

/** Checks a container of a target with the prefix `p/`, as a release does. */
async function check(t: Test, reply: MockReply,
  headersOf = (_key: string): Record<string, string> => ({ 'last-modified': CREATED }),
  options = '') {
  const { s3, target } = await setup(t, options);
  for (const key of ['c/1', 'c/2', 'n/1', 'scoutfs-archive.json']) {
    s3.objects.set(`p/${key}`, { bytes: Buffer.from('x'), storageClass: 'STANDARD', restore: 'none' });
  }
  s3.fault = ({ query, key }, serve) => {
    if (query.has('lifecycle')) return reply;
    const served = serve();
    return { ...served, headers: { ...served.headers, ...headersOf(key) } };
  };
  const result = await outcome(target.checkExpiry?.('c/2') ?? Promise.resolve());
  return { result, denial: target.lifecycleDenial,
    requests: s3.count('GetBucketLifecycleConfiguration') };
}

t.test('rules that delete current objects, or are not understood', async (t) => {
  const inJanuary = /"(r|#1)" deletes archived objects from 2025-01-31/;
  const rules: [string, RegExp][] = [
    [s3Rule(xml('Expiration', xml('Days', 0))), /from 2025-01-01/],
    [s3Rule(EXPIRE, ''), inJanuary],
    [s3Rule(xml('Filter', xml('Tag', xml('Key') + xml('Value'))) + EXPIRE), inJanuary],
    [s3Rule(xml('Filter', xml('ObjectSizeGreaterThan', 9)) + EXPIRE), inJanuary],
    [s3Rule(xml('Expiration', xml('Days', 'many'))), /element Days is not understood/],
    [s3Rule(xml('Expiration', xml('Date', 'soon'))), /element Date is not understood/],
    [s3Rule(xml('Expiration', xml('CreatedBeforeDate', '2030-01-01'))), /CreatedBeforeDate/],
    [s3Rule(xml('AllVersionsExpiration', xml('Days', 1))), /AllVersionsExpiration/],
    [googleRule(AGE), inJanuary],
    [googleRule(AGE + xml('IsLive', 'true') + xml('NumberOfNewerVersions', 0)), inJanuary],
    [googleRule(AGE + xml('CreatedBefore', '2025-01-02')), inJanuary],
    [googleRule(AGE + xml('MatchesPrefix', 'logs/') + xml('MatchesPrefix', 'p/n/')), inJanuary],
    [googleRule(AGE + xml('MatchesPrefix', xml('Prefix', 'a') + xml('Prefix', 'p'))), inJanuary],
    [googleRule(xml('MatchesStorageClass', 'STANDARD')), /deletes archived objects/],
    [googleRule(AGE + xml('MatchesColour', 'red')), /MatchesColour is not understood/],
    [googleRule(AGE + xml('MatchesStorageClass', 'NEW')), /MatchesStorageClass is not understood/],
    [googleRule(AGE + xml('CreatedBefore', 'soon')), /CreatedBefore is not understood/],
    [s3Rule(xml('Filter', xml('And', xml('Not'))) + EXPIRE), /Not is not understood/],
    [googleRule(AGE, 'Shred'), /element Shred is not understood/],
    [googleRule(xml('IsLive', 'false')) + googleRule(AGE), /"#2"/],
  ];
  for (const [rule, expected] of rules) {
    t.match((await check(t, configuration(rule))).result, expected, rule);
  }
});

t.test('rules that are known to be harmless', async (t) => {
  const days = xml('Days', 1);
  const rules = [
    s3Rule(EXPIRE, 'Disabled'),
    s3Rule(xml('Prefix', 'logs/') + EXPIRE),
    s3Rule(xml('Filter', xml('Prefix', 'p/d/')) + xml('Unknown')),
    s3Rule(xml('Filter', xml('And', xml('Prefix', 'logs/'))) + xml('Expiration', xml('Days', 0))),
    s3Rule(xml('Filter', xml('And', xml('Tag', xml('Key', 'k')))) + EXPIRE),
    s3Rule(xml('Filter') + xml('Expiration', xml('ExpiredObjectDeleteMarker', 'true'))),
    ...['Transition', 'NoncurrentVersionTransition', 'NoncurrentVersionExpiration',
      'AbortIncompleteMultipartUpload', 'DelMarkerExpiration'].map((name) => s3Rule(xml(name, days))),
    googleRule(AGE, 'SetStorageClass'),
    googleRule(AGE, 'AbortIncompleteMultipartUpload'),
    ...[xml('IsLive', 'false'), xml('NumberOfNewerVersions', 2), xml('DaysSinceNoncurrentTime', 7),
      xml('NoncurrentTimeBefore', '2030-01-01'), xml('DaysSinceCustomTime', 1),
      xml('MatchesPrefix', 'logs/'), xml('MatchesPrefix', xml('Prefix', 'logs/')),
    ].map((condition) => googleRule(AGE + condition)),
  ];
  t.equal((await check(t, configuration(`\n  ${rules.join('\n  ')}\n`))).result, 'ok');
});

t.test('a date of creation is compared with that of the object itself', async (t) => {
  const reply = configuration(googleRule(AGE + xml('CreatedBefore', '2024-06-01')));
  t.equal((await check(t, reply)).result, 'ok');

  const withOlder = (key: string) =>
    ({ 'last-modified': key === 'p/c/2' ? 'Mon, 01 Jan 2024 00:00:00 GMT' : CREATED });
  t.match((await check(t, reply, withOlder)).result, /from 2024-01-31/);
});

t.test('a suffix counts if a key of the target can end with it', async (t) => {
  const cases = [
    ['', ['.tar', 'r', 'f.tar', '.gz', '.json', 'p/scoutfs-archive.json', '07', ''],
      ['.tmp', '.TAR', '.tar.gz', '.sql.gz', 'backup.tar', 'log.json', '.age', '.dump', '.bad']],
    [', compress: gzip', ['.tar.gz', '.gz'], ['.tar', '.age']],
  ] as const;
  for (const [options, harmful, harmless] of cases) {
    const resultOf = async (suffixes: readonly string[]): Promise<string> => {
      const conditions = suffixes.map((suffix) => xml('MatchesSuffix', suffix)).join('');
      return (await check(t, configuration(googleRule(AGE + conditions)), undefined, options)).result;
    };
    t.equal(await resultOf(harmless), 'ok');
    for (const suffix of harmful) t.match(await resultOf(['.tmp', suffix]), /deletes/, suffix);
  }
});

t.test('a storage class counts if an object has it, or can get it', async (t) => {
  const deleting = (name: string): string => googleRule(AGE + xml('MatchesStorageClass', name));
  const moving = (conditions: string): string =>
    xml('Rule', xml('Action', xml('SetStorageClass', 'ARCHIVE')) + xml('Condition', conditions));
  const cases: [string, RegExp, { classOfLast?: string; options?: string }?][] = [
    [deleting('ARCHIVE'), /^ok/],
    [deleting('ARCHIVE') + moving(xml('MatchesPrefix', 'logs/')), /^ok/],
    [deleting('ARCHIVE') + moving(AGE), /deletes/],
    [deleting('STANDARD'), /deletes/],
    [deleting('REGIONAL'), /deletes/],
    [deleting('ARCHIVE'), /deletes/, { classOfLast: 'ARCHIVE' }],
    [deleting('ARCHIVE'), /deletes/, { classOfLast: 'NEW' }],
    [deleting('NEARLINE'), /deletes/, { options: ', class: nearline' }],
  ];
  for (const [rules, expected, { classOfLast = 'STANDARD', options } = {}] of cases) {
    const headersOf = (key: string) =>
      ({ 'x-goog-storage-class': key === 'p/c/2' ? classOfLast : 'STANDARD' });
    t.match((await check(t, configuration(rules), headersOf, options)).result, expected, rules);
  }

  const { s3, target } = await setup(t);
  s3.fault = ({ query }, serve) =>
    (query.has('lifecycle') ? configuration(deleting('ARCHIVE')) : serve());
  await target.put('scoutfs-archive.json', [Buffer.from('x')]);
  t.equal(await outcome(target.checkExpiry?.() ?? Promise.resolve()), 'ok', 'without containers');
});

t.test("Google's header counts without the configuration", async (t) => {
  const { result } = await check(t, errorReply(403, 'AccessDenied'),
    () => ({ 'x-goog-expiration': 'Sat, 31 Jan 2099 00:00:00 GMT' }));
  t.match(result, /lifecycle rule deletes archived objects from 2099-01-31/);
});

t.test('a bucket without rules differs from one that hides them, after one request', async (t) => {
  const replies: [MockReply, string | null][] = [
    [errorReply(404, 'NoSuchLifecycleConfiguration'), null],
    [errorReply(404, 'NoSuchKey'), null],
    [{ status: 404 }, null],
    [{ status: 204 }, null],
    [errorReply(501, 'NotImplemented'), null],
    [configuration(''), null],
    [errorReply(403, 'AccessDenied'), 'HTTP 403 AccessDenied'],
    [{ status: 401 }, 'HTTP 401'],
  ];
  for (const [reply, denial] of replies) {
    t.strictSame(await check(t, reply), { result: 'ok', denial, requests: 1 }, `${reply.status}`);
  }
});
