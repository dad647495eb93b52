/**
 * The help starts with the everyday commands, and each of them has an example.
 * suggestions.test.ts parses all examples, and mounted/examples.test.ts runs those of the overview.
 */
import t from 'tap';
import { withSubcommands } from '../../host/cli/command.js';
import { COMMANDS } from '../../host/cli/commands.js';
import { EVERYDAY, helpText, usageText } from '../../host/cli/help.js';

const helpOf = (name: string): string => withSubcommands(COMMANDS)
  .filter((spec) => spec.name === name).map((spec) => helpText(spec, spec.options)).join('');

t.test('everyday commands come first, with examples', async (t) => {
  const [overview = ''] = usageText(COMMANDS).split('\nSetup:');
  const [archive = ''] = helpOf('archive').split('Options:');
  for (const name of Object.values(EVERYDAY).flat()) {
    const example = new RegExp(`^  # [A-Z].*\n  scoutfs ${name} `, 'm');
    t.match(overview, example, `${name}: in the overview`);
    t.match(helpOf(name), example, 'and in its own help');
    t.equal(example.test(archive), name.startsWith('archive '), 'and in that of its parent');
  }
  t.strictSame(overview.split('\n').filter((line) => line.length > 80), [], 'no line wraps');
});

t.test("the five commands of a site come first, and upstream's last", async (t) => {
  const text = usageText(COMMANDS);
  t.strictSame(text.match(/(?<=^ {2}scoutfs )(archive )?\S+/gm)?.slice(0, 5),
    ['setup', 'doctor', 'archive status', 'restart', 'recover']);
  t.strictSame(text.match(/^\S.*(?=:$)/gm)?.slice(-5), ['Core admin', 'Additional Information',
    'Search Acceleration', 'Archival Agent Support', 'Debugging commands']);
});
