/**
 * Preloaded into daemons. The file SCOUTFS_TEST_RESTART_FAULT has `STEP ACTION`, which happens
 * once, when a restart has recorded that step. The step `child` is the start of the rehearsal.
 */
const fs = require('node:fs');

const FILE = process.env.SCOUTFS_TEST_RESTART_FAULT;
const handover = () => JSON.parse(process.argv[3]);

function reached(step) {
  const [wanted, action] = fs.existsSync(FILE) ? fs.readFileSync(FILE, 'utf8').split(' ') : [];
  if (wanted !== step) return;

  fs.rmSync(FILE);
  if (action === 'throw') process.nextTick(() => { throw new Error('injected failure'); });
  else if (action !== 'copy') process.kill(process.pid, action);
  else fs.writeFileSync(`${FILE}.json`, fs.readFileSync(`/proc/self/fd/${handover().stateFd}`));
}

const { renameSync } = fs;
fs.renameSync = (from, to) => {
  renameSync(from, to);
  if (String(to).endsWith('/restart')) reached(JSON.parse(fs.readFileSync(to, 'utf8')).step);
};

if (process.argv[3]?.includes('"isRehearsal":true')) reached('child');
