/** The text form of quota rules: upstream's output is parsed and printed unchanged. */
import * as fc from 'fast-check';
import t from 'tap';
import { byDecision, parseQuotaRule, quotaRuleText, ruleFromStored, storedRule }
  from '../../host/api/quota.js';
import type { QuotaRule } from '../../host/api/quota.js';
import { fixtureQueries } from '../lib/shared.js';

const u64 = fc.bigInt(0n, (1n << 64n) - 1n);
const name = fc.record({
  value: u64, source: fc.constantFrom('literal', 'project', 'user', 'group'), select: fc.boolean(),
});
const rule = fc.record({
  priority: fc.integer({ min: 0, max: 255 }), names: fc.tuple(name, name, name),
  operation: fc.constantFrom('inode', 'data'), limit: u64, count: fc.boolean(),
}) as fc.Arbitrary<QuotaRule>;

t.test('any rule is read back', async (t) => {
  // Some of fast-check's records have no prototype; their clones are plain objects.
  const rules = structuredClone(await fc.sample(rule, { seed: 7, numRuns: 200 }));
  t.strictSame(rules.map((r) => ruleFromStored(storedRule(parseQuotaRule(quotaRuleText(r))))),
    rules);
});

t.test('upstream\'s lines and their order', async (t) => {
  const queries = fixtureQueries('small-tree');
  const lines = (query: string): string[] =>
    (queries[query]?.out ?? '').split('\n').filter((l) => l !== '');
  const sorted = lines('scoutfs quota-list');
  t.equal(sorted.length, 4);
  t.strictSame(lines('scoutfs quota-list -U').map(parseQuotaRule).sort(byDecision)
    .map(quotaRuleText), sorted);
});

t.test('what is wrong is named', async (t) => {
  const cases: [text: string, message: RegExp][] = [
    ['', /it must have 7 parts.* and has 0$/],
    ['1 2,L,- 3,L,- 4,L,- I 5', /7 parts.* has 6$/],
    ['256 2,L,- 3,L,- 4,L,- I 5 -', /priority '256' must be a number from 0 to 255$/],
    ['-1 2,L,- 3,L,- 4,L,- I 5 -', /priority '-1'/],
    ['1 2,L 3,L,- 4,L,- I 5 -', /name 1 '2,L' must be VALUE,SOURCE,FLAG/],
    ['1 2,L,- 3,X,- 4,L,- I 5 -', /source of name 2 'X' must be one of LPUG/],
    ['1 2,L,- 3,L,- 4,L,Z I 5 -', /flag of name 3 'Z'/],
    ['1 2,L,- 3,L,- 09,L,- I 5 -', /value of name 3 '09'/],
    ['1 2,L,- 3,L,- 4,L,- X 5 -', /operation 'X' must be one of ID/],
    ['1 2,L,- 3,L,- 4,L,- I 18446744073709551616 -', /limit/],
    ['1 2,L,- 3,L,- 4,L,- I 5 D', /flag 'D' must be one of -C/],
  ];
  for (const [text, message] of cases) {
    t.throws(() => parseQuotaRule(text), { errno: 'EINVAL', message }, text);
  }
  t.equal(quotaRuleText(parseQuotaRule(' 7 0x10,L,- 010,U,S 1,L,- D 0 C')),
    '  7 16,L,- 8,U,S 1,L,- D 0 C');
});
