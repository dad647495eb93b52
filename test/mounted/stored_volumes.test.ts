/**
 * The volumes, dumps, watch cursors, cluster keys and sync logs of every release open whole.
 */
import { skipUnlessNightly } from '../lib/mounted.js';
import { testSites } from '../release/stored/open.js';
import { VOLUME_SITES } from '../release/stored/volumes.js';

testSites(VOLUME_SITES, skipUnlessNightly());
