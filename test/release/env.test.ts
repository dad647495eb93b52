/**
 * An Env written for either release decides who is privileged. The first release asked `isAdmin`;
 * the second asked `hasCapability` and `groupsOf`.
 */
import t from 'tap';
import { callerGroups, callerHasCapability } from '../../host/env/env.js';
import { CAP_DAC_OVERRIDE, CAP_SYS_ADMIN, hasCapability } from '../../host/env/os/caps.js';
import type { Env } from '../../host/index.js';
import { realEnv } from '../../host/index.js';
import { firstReleaseEnv } from './first_env.js';

const { pid } = process;

t.test('realEnv.isAdmin', async (t) => {
  t.equal(realEnv.isAdmin(pid), hasCapability(pid, CAP_SYS_ADMIN));
  t.equal(realEnv.isAdmin(0), false, 'an unknown caller');
});

t.test('an overriding function decides on privileges', async (t) => {
  for (const answer of [true, false]) {
    const envs: Record<string, Env> = {
      'only the members of the first release': firstReleaseEnv(() => answer),
      'realEnv with isAdmin': { ...realEnv, isAdmin: () => answer },
      'realEnv with hasCapability': { ...realEnv, hasCapability: () => answer },
    };
    for (const [name, env] of Object.entries(envs)) {
      t.equal(callerHasCapability(env, pid, CAP_SYS_ADMIN), answer, name);
    }
  }
});

t.test('isAdmin grants nothing else, and missing functions use procfs', async (t) => {
  const env = firstReleaseEnv(() => true);
  t.equal(callerHasCapability(env, 0, CAP_DAC_OVERRIDE), false);
  t.equal(callerHasCapability(env, pid, CAP_DAC_OVERRIDE), hasCapability(pid, CAP_DAC_OVERRIDE));
  t.strictSame(callerGroups(env, pid), realEnv.groupsOf(pid));
});
