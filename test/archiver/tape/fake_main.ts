/**
 * `scoutfs-tape` on the fake library (fake.ts). rig.ts writes a script that runs it.
 */
import { processHost, tapeCommandOn } from '../../../host/cli/commands/tape.js';
import { handleCrashes } from '../../../host/cli/crash.js';
import { main } from '../../../host/cli/frame.js';
import { realEnv } from '../../../host/env/env.js';
import { fakeDevices } from './fake.js';

handleCrashes();
process.exitCode = await main(['tape', ...process.argv.slice(2)],
  [tapeCommandOn(processHost(fakeDevices))], realEnv, {
    out: (text) => { process.stdout.write(text); },
    err: (text) => { process.stderr.write(text); },
  });
