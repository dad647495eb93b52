/**
 * A new option does not change the meaning of an abbreviation that a release accepted.
 * If this test fails, add the abbreviation to the command's `abbreviations`.
 */
import t from 'tap';
import type { CommandSpec } from '../../host/cli/command.js';
import { withSubcommands } from '../../host/cli/command.js';
import { COMMANDS } from '../../host/cli/commands.js';
import { optionsMatching } from '../../host/cli/frame.js';
import { readSnapshots } from './snapshots.js';

t.test('abbreviations of long options keep their meaning', async (t) => {
  for (const [release, { facts }] of readSnapshots()) {
    const broken: string[] = [];
    for (const spec of withSubcommands(COMMANDS)) {
      const own = facts.filter((fact) => fact.startsWith(`command ${spec.name}: `));
      if (own.length === 0) continue;
      const names =
        ['help', 'usage', ...own.flatMap((fact) => /: option --(\S+)/.exec(fact)?.[1] ?? [])];
      for (const name of names) {
        for (let prefix = name; prefix !== ''; prefix = prefix.slice(0, -1)) {
          if (names.filter((each) => each.startsWith(prefix)).length > 1) break;
          if (optionsMatching(spec, prefix).join() !== name) broken.push(`${spec.name} --${prefix}`);
        }
      }
    }
    t.strictSame(broken, [], release);
  }
});

t.test('a listed abbreviation outlasts a new option with its prefix', async (t) => {
  const options = ['policy', 'port'].map((long) => ({ long, description: '' }));
  const spec: CommandSpec =
    { name: 'c', group: 'Setup', args: [], description: '', options, run: async () => 0 };

  t.strictSame(optionsMatching(spec, 'po'), ['policy', 'port']);
  t.strictSame(optionsMatching({ ...spec, abbreviations: { po: 'policy' } }, 'po'), ['policy']);
});
