/**
 * A tape library in a directory that behaves like st and mtx. rig.ts creates one.
 *
 * DIR/nst0, DIR/nst1, ... are its drives, and any other path in DIR is its changer.
 */
import { FakeProcess } from './fake/process.js';

export { Medium } from './fake/medium.js';
export { changeState, readState } from './fake/storage.js';

/** The devices of this process. Commands take no time. */
export const fakeDevices = new FakeProcess({ host: process.env['FAKE_TAPE_HOST'] }).devices;
