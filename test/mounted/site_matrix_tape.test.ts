/**
 * The site matrix (site_matrix.test.ts) for a fake tape library as the only target.
 */
import t from 'tap';
import { skipUnlessNightly } from '../lib/mounted.js';
import { TAPE } from './matrix/sites.js';
import { skipWithoutMatrix, testSite } from './matrix/suite.js';

const skip = skipUnlessNightly() || skipWithoutMatrix();

t.test(TAPE.name, { skip }, (t) => testSite(t, TAPE, true));
