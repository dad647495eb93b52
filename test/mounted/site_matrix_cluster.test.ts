/**
 * The site matrix (site_matrix.test.ts) for a volume with three members.
 */
import t from 'tap';
import { skipUnlessNightly } from '../lib/mounted.js';
import { CLUSTER } from './matrix/sites.js';
import { skipWithoutMatrix, testSite } from './matrix/suite.js';

const skip = skipUnlessNightly() || skipWithoutMatrix();

t.test(CLUSTER.name, { skip }, (t) => testSite(t, CLUSTER, true));
