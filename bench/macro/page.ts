/**
 * Renders benchmark results as one self-contained, responsive HTML file with light and dark themes.
 *
 * Each phase is a block with one bar per subject, scaled to the fastest subject. The numbers are
 * also given as text, so the page is readable without the bars. All text is escaped.
 */
import type { Run, Saved } from './results.js';
import { baseOf, change, medians, phasesOf, quotient, short } from './results.js';

const STYLE = `
:root { color-scheme: light dark; --ink: #1b1f24; --soft: #5b6570; --paper: #fff; --line: #d9dee3;
  --c0: #0b6bcb; --c1: #b45309; --c2: #15803d; --c3: #7c3aed; --c4: #be185d; }
@media (prefers-color-scheme: dark) { :root { --ink: #e6e9ec; --soft: #9aa4ae; --paper: #14171a;
  --line: #333a41; --c0: #5aa9f0; --c1: #f0a350; --c2: #5cc27f; --c3: #b194f5; --c4: #f07ab0; } }
* { box-sizing: border-box; }
body { margin: 0 auto; padding: 1rem; max-width: 76rem; background: var(--paper); color: var(--ink);
  font: 16px/1.45 system-ui, sans-serif; }
h1 { font-size: 1.4rem; margin: 0 0 .25rem; } h2 { font-size: 1.15rem; margin: 2rem 0 .5rem; }
h3 { font-size: 1rem; margin: 0 0 .4rem; }
p, .soft { color: var(--soft); margin: .25rem 0; } code { overflow-wrap: anywhere; }
.phases { display: grid; gap: 1rem; grid-template-columns: repeat(auto-fill, minmax(19rem, 1fr)); }
section { border: 1px solid var(--line); border-radius: .5rem; padding: .7rem .8rem; }
dl { margin: 0; display: grid; grid-template-columns: 1fr auto; column-gap: .6rem; }
dt { overflow-wrap: anywhere; }
dd { margin: 0; text-align: right; font-variant-numeric: tabular-nums; }
.bar { grid-column: 1 / 3; height: .5rem; margin-bottom: .5rem; border-radius: .2rem;
  min-width: 2px; }
`;

function text(s: string): string {
  return s.replaceAll('&', '&amp;').replaceAll('<', '&lt;').replaceAll('>', '&gt;')
    .replaceAll('"', '&quot;');
}

const COLOURS = 5;

function block(run: Run, phase: string, before: Run | undefined): string {
  const fastest = Math.max(...run.subjects.map((s) => medians(run, s.name, phase)?.opsPerSec ?? 0));
  const rows = run.subjects.map(({ name }, i) => {
    const { opsPerSec, p50us } = medians(run, name, phase) ?? { opsPerSec: NaN, p50us: NaN };
    const percent = Number.isFinite(opsPerSec) ? 100 * opsPerSec / fastest : 0;
    const then = change(run, before, name, phase);
    const changed = Number.isFinite(then) && then !== 1 ? `, ${quotient(then)} × before` : '';
    return `<dt>${text(name)}</dt><dd>${short(opsPerSec)}/s <span class="soft">${
      Number.isFinite(p50us) ? p50us.toFixed(0) : '-'} µs${changed}</span></dd>` +
      `<dd class="bar" style="width:${percent.toFixed(1)}%;` +
      `background:var(--c${i % COLOURS})"></dd>`;
  });
  return `<section><h3>${text(phase)}</h3><dl>${rows.join('')}</dl></section>`;
}

/** Formats an ISO 8601 time to the minute. */
function minute(iso: string): string {
  return text(`${iso.slice(0, 16).replace('T', ' ')} UTC`);
}

/** @param before an earlier run to compare with */
export function page(saved: Saved, before?: Saved): string {
  const runs = saved.runs.map((run) => {
    const old = before?.runs.find((r) => r.procs === run.procs);
    const blocks = phasesOf(run).map((phase) => block(run, phase, old));
    return `<h2>${run.procs} process${run.procs === 1 ? '' : 'es'}</h2>
<div class="phases">${blocks.join('\n')}</div>`;
  });
  const [first] = saved.runs;
  const since = before === undefined || first === undefined ? '' :
    `<p>“× before”: versus ${minute(before.at)}, both as ratios to ${text(baseOf(first))}.</p>`;
  return `<!doctype html>
<html lang="en"><head><meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>scoutfs compared with other file systems</title><style>${STYLE}</style></head>
<body><h1>scoutfs compared with other file systems</h1>
<p>Operations per second, and median latency. Longer bars are faster. Medians of ${
  first?.rounds ?? 0} interleaved rounds, ${minute(saved.at)}.</p>
<p>${text(saved.machine)}</p><p><code>${text(saved.command)}</code></p>${since}
${runs.join('\n')}
</body></html>
`;
}
