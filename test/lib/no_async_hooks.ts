/**
 * Loaded before a test by `scripts/test.js` (`node --import`): disables node-tap's async hooks.
 *
 * node-tap uses them to track every promise, so that it can attribute an uncaught error to a
 * subtest. A simulated cluster creates millions of promises, and tracking them takes a third of its
 * CPU time. Without the hooks an uncaught error ends the process, which also fails the file.
 */
import hooks from 'node:async_hooks';
import { syncBuiltinESMExports } from 'node:module';

const none: hooks.AsyncHook = { enable: () => none, disable: () => none };
hooks.createHook = (): hooks.AsyncHook => none;
syncBuiltinESMExports();
