/**
 * Cluster hosts that lose their devices (storage.ts). The default run covers a failing metadata
 * device on a leader and on a follower, and a hanging one on a leader. scripts/nightly covers every
 * combination of role, device and fault, and daemons that are killed during the fault.
 */
import t from 'tap';
import { nightly } from '../lib/mounted.js';
import { skipWithoutNetns } from '../lib/netns.js';
import type { Loss } from './storage.js';
import { loseStorage } from './storage.js';

const LIMIT_MS = 7_200_000;

function shortForm(): Loss[] {
  return [
    { role: 'leader', device: 'meta', mode: 'fail' },
    { role: 'follower', device: 'meta', mode: 'fail' },
    { role: 'leader', device: 'meta', mode: 'hang' },
  ];
}

function longForm(): Loss[] {
  return (['leader', 'follower'] as const).flatMap((role) =>
    (['meta', 'data'] as const).flatMap((device) =>
      (['fail', 'hang'] as const).flatMap((mode) => [
        { role, device, mode }, { role, device, mode, kill: true }])));
}

t.setTimeout(LIMIT_MS);
const how = { skip: skipWithoutNetns(), timeout: LIMIT_MS };
void t.test('a host loses its storage', how, async (tt) => {
  const losses = nightly() ? longForm() : shortForm();
  const r = await loseStorage(losses, (note) => { tt.comment(note); });
  tt.strictSame(r.problems, [], 'no call returned a wrong result, and the other hosts continued');
  tt.ok(r.notes.length >= losses.length, 'all were lost');
});
