/**
 * The site matrix (site_matrix.test.ts) for an encrypted bucket as the only target.
 */
import t from 'tap';
import { skipWithoutGarage } from '../lib/garage.js';
import { skipUnlessNightly } from '../lib/mounted.js';
import { BUCKET } from './matrix/sites.js';
import { skipWithoutMatrix, testSite } from './matrix/suite.js';

const skip = skipUnlessNightly() || skipWithoutMatrix() || skipWithoutGarage();

t.test(BUCKET.name, { skip }, (t) => testSite(t, BUCKET, true));
