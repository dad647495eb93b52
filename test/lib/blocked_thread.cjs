/**
 * Preloaded into daemons. One thread of Node's pool blocks in a system call, as on a hung file
 * system: it opens the FIFO SCOUTFS_TEST_FIFO, which has no writer. SIGALRM throws an exception.
 */
const { open } = require('node:fs');
const { isMainThread } = require('node:worker_threads');

if (isMainThread && process.argv[1]?.includes('daemon_main')) {
  open(process.env.SCOUTFS_TEST_FIFO, 'r', () => undefined);
  process.on('SIGALRM', () => { throw new Error('injected failure'); });
}
