/**
 * Release 0.4.0 has written an archive, and left its recovery half done. Today's `scoutfs recover`
 * finishes it, and the files then equal a manifest from before the disaster.
 */
import { skipUnlessNightly } from '../lib/mounted.js';
import { testSites } from '../release/stored/open.js';
import { RECOVERY_SITES } from '../release/stored/recoveries.js';

testSites(RECOVERY_SITES, skipUnlessNightly());
