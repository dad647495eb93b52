/**
 * Reports each FileHandle that becomes unreachable while it is open. That ends the process at some
 * later garbage collection (DEP0137), which a short test may never reach.
 *
 * leaks.js loads a copy of this file into every Node process of a test. The report is a file beside
 * that copy, because tests ignore the output and the exit status of many processes.
 */
const { appendFileSync, promises } = require('node:fs');

const unclosed = new Set();
const collected = new FinalizationRegistry(report);

function report(entry) {
  if (!unclosed.delete(entry)) return;
  const command = process.argv.slice(1, 4).join(' ').slice(0, 200);
  appendFileSync(`${__dirname}/report`, `${entry.path}, in ${command || 'node'}\n`);
}

function track(handle, path) {
  const entry = { path: String(path), handle: new WeakRef(handle) };
  unclosed.add(entry);
  collected.register(handle, entry);
  handle.once('close', () => unclosed.delete(entry));
  return handle;
}

const { open } = promises;
promises.open = async (path, ...rest) => track(await open(path, ...rest), path);

// A short process may never collect garbage by itself.
process.on('exit', () => {
  if (unclosed.size === 0) return;

  require('node:v8').setFlagsFromString('--expose-gc');
  require('node:vm').runInNewContext('gc')();
  for (const entry of unclosed) {
    if (entry.handle.deref() === undefined) report(entry);
  }
});
