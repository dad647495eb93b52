/**
 * Loaded before a test by `scripts/test.js` (`node --import`): disables node-tap's async hooks.
 *
 * node-tap uses them to track every promise, so that it can attribute an uncaught error to a
 * subtest. A simulated cluster creates millions of promises, and tracking them takes a third of its
 * CPU time. Without the hooks an uncaught error ends the process, which also fails the file.
 *
 * It also makes V8 optimize later in the archive manager's tests. They run thousands of functions
 * briefly, and otherwise spend a third of their CPU time in the compiler. Other tests gain nothing.
 */
import hooks from 'node:async_hooks';
import { syncBuiltinESMExports } from 'node:module';
import { setFlagsFromString } from 'node:v8';

const none: hooks.AsyncHook = { enable: () => none, disable: () => none };
hooks.createHook = (): hooks.AsyncHook => none;
syncBuiltinESMExports();

/** The bytecode that a function runs before it is optimized: 60 times the default. */
const BUDGET_BYTES = 4_000_000;

const isArchiverTest = process.argv.some((argument) => argument.includes('/test/archiver/'));
// V8's flags differ between Node's releases, and CI runs this one.
if (isArchiverTest && process.versions.node.startsWith('20.')) {
  setFlagsFromString(`--interrupt-budget=${BUDGET_BYTES}`);
}
