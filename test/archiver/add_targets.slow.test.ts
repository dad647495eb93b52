/** A target is added to a policy in any layout, and everything else in the text stays. */
import t from 'tap';
import { addTargets, parsePolicy } from '../../host/archiver.js';

const NEW = [{ name: 'new', fields: { folder: '/new dir', region: undefined } }];
const add = (text: string): ReturnType<typeof addTargets> =>
  addTargets(text, parsePolicy(Buffer.from(text), 'policy'), NEW);

t.test('layouts of the targets', async (t) => {
  const cases = [
    ['# top\ntargets:\n    a:\n        folder: /a # one\n\n# why\nkeep: 9d\n',
      '# top\ntargets:\n    a:\n        folder: /a # one\n    new:\n      folder: "/new dir"\n\n'
      + '# why\nkeep: 9d\n'],
    ['targets:\n  a: {folder: /a} # one',
      'targets:\n  a: {folder: /a} # one\n  new:\n    folder: "/new dir"'],
    ['targets: {a: {folder: /a}, } # one\n',
      'targets: {a: {folder: /a}, new: {"folder":"/new dir"}, } # one\n'],
  ];
  for (const [before = '', text] of cases) t.strictSame(add(before), { text, skippedRules: [] });
});

t.test('rules', async (t) => {
  const policy = (added: string[]): string => `rules:
  - {match: none, copies: []}
  - {match: some, copies: [a]}
  - {match: all, copies: &all [b, a${added[0] ?? ''}]}
  - {match: alias, copies: *all}
  - match: block
    copies:
    - a
    - b # last${added[1] ?? ''}
  - copies: ${added[2] ?? 'b'}
targets: {a: {folder: /a}, b: {folder: /b}${added[3] ?? ''}}
`;
  t.strictSame(add(policy([])), { skippedRules: [2],
    text: policy([', new', '\n    - new', '[b, new]', ', new: {"folder":"/new dir"}']) });
});

t.test('an edit that would also change another rule is refused', async (t) => {
  t.equal(add(`targets: {a: {folder: /a}, b: {folder: /b}}
rules:
  - {match: secret, copies: &local [a]}
  - {copies: *local}
`), null);
});
