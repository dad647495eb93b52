/**
 * Line charts of the last ten minutes. Each has a table of its values, for screen readers and for
 * exact figures.
 */
import uPlot from 'uplot';
import type { SeriesName, Track } from '../state.js';
import { html, table } from './elements.js';
import * as units from './units.js';

interface Line {
  name: SeriesName;
  label: string;
}

interface ChartSpec {
  title: string;
  unit(n: number): string;
  lines: readonly Line[];
  /** Axis increments that are round in this unit; decimal by default. */
  steps?: number[];
  /** Logarithmic scale, for series of very different magnitude. */
  log?: boolean;
}

/** Round numbers of KiB, MiB and so on. */
const BYTE_STEPS = Array.from({ length: 50 }, (_, i) => 2 ** i);

const CHARTS: readonly ChartSpec[] = [
  { title: 'Operations per second', unit: units.count, lines: [
    { name: 'names', label: 'lookups, opens' }, { name: 'changes', label: 'changes' },
    { name: 'reads', label: 'reads' }, { name: 'writes', label: 'writes' }] },
  { title: 'Throughput', unit: units.bytesPerSec, steps: BYTE_STEPS, lines: [
    { name: 'readBytes', label: 'read' }, { name: 'writtenBytes', label: 'written' }] },
  { title: 'Latency', unit: units.seconds, log: true, lines: [
    { name: 'typicalSecs', label: 'p50' },
    { name: 'slowSecs', label: 'p99' }] },
  { title: 'Archive', unit: units.bytesPerSec, steps: BYTE_STEPS, lines: [
    { name: 'stagedBytes', label: 'staged' },
    { name: 'releasedBytes', label: 'released' }] },
  { title: 'Waiting operations', unit: units.count, lines: [
    { name: 'waiting', label: 'total' },
    { name: 'offlineWaiters', label: 'for offline data' },
    { name: 'spaceWaiters', label: 'for space' }] },
  { title: 'Locks per second', unit: units.count, lines: [
    { name: 'lockWaits', label: 'waits' },
    { name: 'lockHandovers', label: 'revocations' }] },
];
const HEIGHT_PX = 160;
const AXIS_PX = 66;
const TABLE_ROWS = 12;
const TABLE_STEP_SECS = 5;
const WINDOW_MAX_SECS = 600;
const WINDOW_MIN_SECS = 60;
const TIME_STEPS = [60, 120, 300];
const LEAST_SECS = 1e-5;
// The enum has no values at run time.
const LOG: uPlot.Scale.Distr = 3;

function powersOfTen(min: number, max: number): number[] {
  const [first, last] = [Math.ceil(Math.log10(min)), Math.floor(Math.log10(max))];
  return Array.from({ length: Math.max(0, last - first + 1) }, (_, i) => 10 ** (first + i));
}

function clock(sec: number): string {
  return new Date(sec * 1000).toLocaleTimeString([], { hour: '2-digit', minute: '2-digit' });
}

function css(name: string): string {
  return getComputedStyle(document.documentElement).getPropertyValue(name).trim();
}

class Chart {
  readonly figure: HTMLElement;
  private readonly place = html('div', { class: 'plot', role: 'img' });
  private readonly numbers = html('details', {}, html('summary', {}, 'Values'));
  private plot: uPlot | null = null;
  private track: Track | null = null;

  constructor(private readonly spec: ChartSpec) {
    this.figure = html('figure', {}, html('figcaption', {}, spec.title), this.place, this.numbers);
    this.numbers.addEventListener('toggle', () => { this.showNumbers(); });
  }

  /** Redraws with the page's current colours and width. */
  rebuild(): void {
    this.plot?.destroy();
    this.plot = null;
    if (this.track !== null) this.show(this.track);
  }

  resize(): void {
    this.plot?.setSize({ width: this.place.clientWidth, height: HEIGHT_PX });
  }

  show(track: Track): void {
    this.track = track;
    const data = [track.at, ...this.spec.lines.map((l) => track[l.name])] as uPlot.AlignedData;
    if (this.plot === null) this.plot = new uPlot(this.options(), data, this.place);
    else this.plot.setData(data);
    this.place.setAttribute('aria-label', `${this.spec.title}: ${this.spec.lines.map((l) =>
      `${l.label} ${this.text(track[l.name].at(-1))}`).join(', ')}`);
    this.showNumbers();
  }

  private text(n: number | null | undefined): string {
    return n === null || n === undefined ? '–' : this.spec.unit(n);
  }

  private showNumbers(): void {
    const { track, numbers, spec } = this;
    if (!numbers.open || track === null) return;
    const from = Math.max(0, track.at.length - TABLE_ROWS * TABLE_STEP_SECS);
    const rows = track.at.flatMap((at, i) => {
      if (i < from || (track.at.length - 1 - i) % TABLE_STEP_SECS !== 0) return [];
      const time = new Date((at ?? 0) * 1000).toLocaleTimeString();
      return [[time, ...spec.lines.map((l) => this.text(track[l.name][i]))]];
    }).reverse();
    numbers.replaceChildren(numbers.firstElementChild ?? '',
      table(spec.title, ['Time', ...spec.lines.map((l) => l.label)], rows));
  }

  private options(): uPlot.Options {
    const { spec } = this;
    const [text, grid] = [css('--muted'), css('--grid')];
    const font = '12px system-ui, sans-serif';
    const axis = { stroke: text, font, grid: { stroke: grid, width: 1 }, ticks: { show: false } };
    const y: uPlot.Scale = spec.log === true
      ? { distr: LOG, range: (_u, min, max) =>
        [Math.max(LEAST_SECS, 10 ** Math.floor(Math.log10(min))), Math.max(1e-3, max * 2)] }
      : { range: (_u, _min, max) => [0, max > 0 ? max * 1.1 : 1] };
    return {
      width: this.place.clientWidth, height: HEIGHT_PX, padding: [6, 8, 0, 0],
      cursor: { sync: { key: 'time' }, points: { size: 7 }, drag: { x: false, y: false } },
      scales: {
        x: { time: true, range: (_u, min, max) =>
          [Math.max(max - WINDOW_MAX_SECS, Math.min(min, max - WINDOW_MIN_SECS)), max] },
        y,
      },
      axes: [{ ...axis, size: 28, space: 62, incrs: TIME_STEPS,
        values: (_u, ticks) => ticks.map(clock) },
      { ...axis, size: AXIS_PX, space: 30, ...spec.steps === undefined ? {} : { incrs: spec.steps },
        ...spec.log === true ? { splits: (_u, _axis, min, max) => powersOfTen(min, max) } : {},
          values: (_u, ticks: (number | null)[]) =>
            ticks.map((n) => n === null ? '' : spec.unit(n)) }],
      series: [{ label: 'Time', value: '{HH}:{mm}:{ss}' }, ...spec.lines.map((l, i) => ({
        label: l.label, stroke: css(`--line-${i + 1}`), width: 2, spanGaps: false,
        points: { show: false },
        value: (_u: uPlot, n: number | null) => this.text(n ?? this.track?.[l.name].at(-1)),
      }))],
    };
  }
}

/** All charts, one track at a time. */
export class Charts {
  private readonly charts = CHARTS.map((spec) => new Chart(spec));

  constructor(place: HTMLElement) {
    place.append(...this.charts.map((c) => c.figure));
    new ResizeObserver(() => { for (const c of this.charts) c.resize(); }).observe(place);
    matchMedia('(prefers-color-scheme: dark)').addEventListener('change', () => {
      for (const c of this.charts) c.rebuild();
    });
  }

  show(track: Track): void {
    for (const c of this.charts) c.show(track);
  }
}
