/**
 * Runs several test files in one process: `batch_main.js PATH...`.
 *
 * A file is loaded only after the previous one has finished. Its `t` is a subtest, so its hooks and
 * its timeout apply to it alone. A comment after each subtest gives batches.js the file's cost.
 */
import { pathToFileURL } from 'node:url';

// node-tap would put all arguments into the name of each `t.testdir()`.
const paths = process.argv.splice(2);
const { t: root, useTest } = await import('../../dist/test/node_modules/@tapjs/tap.mjs');

const timeoutMs = Number(process.env.TAP_TIMEOUT) * 1000;
root.setTimeout(paths.length * timeoutMs);

function cpuTimeS() {
  const { user, system } = process.cpuUsage();
  return (user + system) / 1e6;
}

for (const path of paths) {
  const startMs = performance.now();
  const startCpuS = cpuTimeS();

  let subtest;
  await root.test(path, { timeout: timeoutMs }, async (t) => {
    subtest = t;
    useTest(t);
    await import(pathToFileURL(path).href);
  });

  root.comment('finished', JSON.stringify({
    isPassing: subtest.passing(),
    totals: subtest.assertTotals,
    wallS: (performance.now() - startMs) / 1000,
    cpuS: cpuTimeS() - startCpuS,
  }));
}
