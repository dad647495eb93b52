/**
 * The archives, kits, tapes, timelines, purge marks and revisions of every release open whole.
 */
import { skipUnlessNightly } from '../lib/mounted.js';
import { ARCHIVE_SITES } from '../release/stored/archives.js';
import { testSites } from '../release/stored/open.js';

testSites(ARCHIVE_SITES, skipUnlessNightly());
