/**
 * The status badge: the worst of what the latest poll shows and of doctor's findings. The page says
 * "healthy" only after doctor has run and found no warning.
 */
import type { PageFinding, PageState, PageVolume } from '../state.js';
import { archiveProblems } from './archive.js';

export interface Status {
  text: string;
  /** the badge's class */
  level: 'well' | 'warning' | 'ill' | 'unknown';
}

function liveProblems(v: PageVolume): string[] {
  return [
    ...v.here.filter((h) => !h.alive).map((h) => `${h.mountPoint}: the daemon is dead`),
    ...v.here.filter((h) => h.alive && !h.answers).map((h) => `${h.mountPoint} is not responding`),
    ...v.members !== null && v.leader === null ? ['There is no leader'] : [],
    ...(v.mounts ?? []).filter((m) => m.state !== 'connected' && m.mountPoint === null)
      .map((m) => `${m.address} is ${m.state}`),
    ...archiveProblems(v),
  ];
}

export function findingText({ subject, text }: PageFinding): string {
  return subject === '' ? text : `${subject}: ${text}`;
}

export function statusOf({ volumes, doctor }: PageState): Status {
  const mounts = volumes.reduce((n, v) => n + v.here.length, 0);
  if (mounts === 0) return { text: 'No volume is mounted on this host.', level: 'ill' };
  const problems = volumes.flatMap(liveProblems);
  if (problems.length > 0) return { text: problems.join('. '), level: 'ill' };
  if (doctor === null) return { text: 'Checking\u2026', level: 'unknown' };
  // Among findings of one level, a missing member matters most.
  const [worst, ...more] = ['trouble', 'warning'].flatMap((level) =>
    doctor.findings.filter((f) => f.level === level)
      .sort((a, b) => Number(b.check === 'members') - Number(a.check === 'members')));
  if (worst === undefined) {
    const text = mounts === 1 ? 'The mount is healthy.' : `All ${mounts} mounts are healthy.`;
    return { text, level: 'well' };
  }
  return {
    text: findingText(worst) + (more.length === 0 ? '' : ` (and ${more.length} more under Doctor)`),
    level: worst.level === 'trouble' ? 'ill' : 'warning',
  };
}
