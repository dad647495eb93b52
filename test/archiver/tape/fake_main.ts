/**
 * `scoutfs-tape` on the fake library (fake.ts). rig.ts writes a script that runs it.
 */
import { processHost, tapeCommandOn } from '../../../host/cli/commands/tape.js';
import { handleCrashes } from '../../../host/cli/crash.js';
import { main } from '../../../host/cli/frame.js';
import { realEnv } from '../../../host/env/env.js';
import { fakeDevices } from './fake.js';

const host = processHost(fakeDevices);
const { FAKE_TAPE_HOST, FAKE_TAPE_NO_DAEMON } = process.env;
if (FAKE_TAPE_HOST !== undefined) host.hostname = FAKE_TAPE_HOST;
// A crash of the drive's user then kills the client too.
if (FAKE_TAPE_NO_DAEMON !== undefined) delete host.startDaemon;

handleCrashes();
process.exitCode = await main(['tape', ...process.argv.slice(2)],
  [tapeCommandOn(host)], realEnv, {
    out: (text) => { process.stdout.write(text); },
    err: (text) => { process.stderr.write(text); },
  });
