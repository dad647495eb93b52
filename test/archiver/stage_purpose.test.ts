/**
 * A stage keeps its purpose in a call between agents of this release and of release 0.7.0.
 */
import t from 'tap';
import { decodePurpose, encodePurpose } from '../../host/archiver/stage/purpose.js';

/** The fields that 0.7.0 sends. It treats any other value of a flag as false. */
const CALLS = [
  ['waiter', { urgent: true }],
  ['container', { speculative: true, urgent: true }],
  ['readAhead', { isReadAhead: true, speculative: true }],
  ['prefetch', { speculative: true }],
  ['repair', { isRepair: true }],
  ['command', {}],
] as const;

for (const [purpose, fields] of CALLS) {
  const sent = Object.entries(encodePurpose({ purpose }, [1n])).filter(([, flag]) => flag !== false);

  t.strictSame(Object.fromEntries(sent), fields, `${purpose} is sent`);
  t.strictSame(decodePurpose(fields), { purpose }, `${purpose} is received`);
}

const request = decodePurpose(encodePurpose({ purpose: 'request', keptFreeOf: Number }, [7n, 3n]));
t.strictSame(encodePurpose(request, [1n]), { keptFree: 7 }, 'a request keeps the most space free');
t.equal(decodePurpose({ keptFree: 0 }).purpose, 'request', 'also if that is none');
