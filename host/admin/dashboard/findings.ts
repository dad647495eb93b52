/**
 * Merges doctor's findings for the page, so that a finding that several mounts share appears once.
 * `scoutfs doctor` does not use this: scripts expect one subject per finding.
 */
import type { PageFinding } from './state.js';

/** Findings that differ only in their subject become one that lists the subjects, in order. */
export function mergeFindings(findings: readonly PageFinding[]): PageFinding[] {
  const groups = new Map<string, { first: PageFinding; subjects: Set<string> }>();
  for (const f of findings) {
    // A finding about the host has no subject to list, so it stays separate.
    const key = JSON.stringify([f.check, f.level, f.text, f.advice, f.subject === '']);
    const group = groups.get(key) ?? { first: f, subjects: new Set() };
    group.subjects.add(f.subject);
    groups.set(key, group);
  }
  return [...groups.values()].map(({ first, subjects }) =>
    ({ ...first, subject: [...subjects].sort(byName).join(', ') }));
}

function byName(a: string, b: string): number {
  return a.localeCompare(b, 'en', { numeric: true });
}
