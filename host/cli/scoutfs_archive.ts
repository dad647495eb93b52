/**
 * The entry point of `scoutfs archive`, which starts faster without the other commands.
 */
import { runProgram } from './program.js';

await runProgram(async () => [(await import('./commands/archive.js')).archiveCommand]);
