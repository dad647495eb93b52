/**
 * The entry point of the small commands that scripts run often. It loads only the named command.
 */
import { FREQUENT_COMMANDS } from './commands/frequent.js';
import { runProgram } from './program.js';

await runProgram(async ([name = '']) => {
  const load = FREQUENT_COMMANDS.get(name);
  return load === undefined ? [] : [await load()];
});
