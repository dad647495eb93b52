/**
 * The page of `scoutfs dashboard`. It long-polls for new state, about once a second, and renders
 * it.
 *
 * A background tab polls less often because browsers throttle its timers, but the charts stay
 * complete. The page is built from elements and text nodes, never from markup.
 */
import { SERIES } from '../state.js';
import type { PageFinding, PageState, PageVolume, Track } from '../state.js';
import { archivePanel } from './archive.js';
import { Charts } from './charts.js';
import { byId, html, table } from './elements.js';
import { isUp, nodesOf, picture } from './picture.js';
import type { ClusterNode } from './picture.js';
import { findingText, statusOf } from './status.js';
import type { Status } from './status.js';
import * as units from './units.js';

const POLL_AGAIN_MS = 100;
const FAILED_MS = 1000;
const REPLY_MAX_MS = 6000;
const POINTS_MAX = 600;
/** Shorter waits are normal and are not shown. */
const WAIT_SHOWN_SECS = 1;
const EVENTS_SHOWN = 10;
/** Track name for the total of all mounts. */
const ALL = '';

const KINDS: Readonly<Record<string, string>> = {
  server: 'a server', request: 'a server reply', lock: 'a lock', commit: 'a commit',
  device: 'a device', member: 'the quorum', fence: 'a fence agent', recovery: 'recovery',
  farewell: 'a farewell reply', lock_request: 'a lock held elsewhere', daemon: 'its daemon',
  replay: 'the replay of a sync log', takeover: 'an earlier mount to stay silent',
  offline: 'offline data', space: 'space on the data device', drain: 'a lock drain',
};

const charts = new Charts(byId('charts'));
const chosen = byId('mount') as HTMLSelectElement;
const pause = byId('pause');
const tracks = new Map<string, Track>();
let last: PageState | null = null;

function isPaused(): boolean {
  return pause.getAttribute('aria-pressed') === 'true';
}

function setText(element: HTMLElement, text: string): void {
  // Do not make screen readers announce an unchanged status again.
  if (element.textContent !== text) element.textContent = text;
}

/** Appends new points and drops the tracks of mounts that are gone. */
function keep(state: PageState): void {
  for (const name of tracks.keys()) if (!(name in state.tracks)) tracks.delete(name);
  for (const [name, added] of Object.entries(state.tracks)) {
    const known = tracks.get(name);
    if (known === undefined) {
      tracks.set(name, added);
      continue;
    }
    for (const column of ['at', ...SERIES] as const) {
      known[column] = [...known[column], ...added[column]].slice(-POINTS_MAX);
    }
  }
}

function showStatus({ text, level }: Status): void {
  const status = byId('status');
  setText(status, text);
  status.className = level;
}

function showMounts({ volumes }: PageState): void {
  const mounts = volumes.flatMap((v) => v.here).filter((h) => tracks.has(h.ident));
  const wanted = [ALL, ...mounts.map((h) => h.ident)];
  if (wanted.join() === [...chosen.options].map((o) => o.value).join()) return;
  const { value } = chosen;
  chosen.replaceChildren(html('option', { value: ALL }, 'all mounts'),
    ...mounts.map((h) => html('option', { value: h.ident }, h.mountPoint)));
  chosen.value = wanted.includes(value) ? value : ALL;
}

function showNow({ volumes }: PageState, track: Track): void {
  const latest = (name: (typeof SERIES)[number]): number => track[name].at(-1) ?? 0;
  const free = volumes.flatMap((v) => v.space === null ? [] : (['data', 'metadata'] as const)
    .map((kind): [string, string, string] => {
      const space = v.space?.[kind] ?? { free: 0, size: 0 };
      const percent = Math.floor((space.size - space.free) * 100 / Math.max(1, space.size));
      return [`Free ${kind}${volumes.length > 1 ? ` of ${v.fsid.slice(0, 6)}` : ''}`,
        units.bytes(space.free), `${percent} % of ${units.bytes(space.size)} used`];
    }));
  const operations = latest('reads') + latest('writes') + latest('names') + latest('changes');
  const tiles: [string, string, string][] = [
    ['Operations', `${units.count(operations)}/s`,
      latest('slowSecs') === 0 ? '' : `p99 ${units.seconds(latest('slowSecs'))}`],
    ['Read', units.bytesPerSec(latest('readBytes')), 'excludes page cache hits'],
    ['Written', units.bytesPerSec(latest('writtenBytes')), ''],
    ...free,
    ['Waiting for offline data', units.count(latest('offlineWaiters')), 'operations'],
  ];
  byId('now').replaceChildren(...tiles.map(([name, value, more]) =>
    html('div', {}, html('dt', {}, name), html('dd', {}, value),
      html('dd', { class: 'more' }, more))));
}

/** A path may wrap at any character. */
function pathOf(path: string): HTMLElement {
  return html('span', { class: 'path' }, path);
}

function waitsOf(v: PageVolume): HTMLElement {
  const waits = v.waiting.filter((w) => w.secs >= WAIT_SHOWN_SECS || w.kind === 'daemon');
  if (waits.length === 0) return html('p', { class: 'quiet' }, 'No pending waits.');
  return html('div', { class: 'scroll', tabindex: 0, role: 'region', 'aria-label': 'Waits' },
    table('Waits', ['Mount', 'Waiting for', 'Age', 'Details'], waits.map((w) =>
      [pathOf(w.mountPoint), KINDS[w.kind] ?? w.kind,
        w.kind === 'daemon' ? '–' : units.seconds(w.secs), html('code', {}, w.text)])));
}

function eventsOf({ events }: PageVolume): HTMLElement[] {
  return events.length === 0 ? [] : [
    html('div', { class: 'scroll events', tabindex: 0, role: 'region', 'aria-label': 'Events' },
      table('Recent events', ['Time', 'Event'], events.slice(0, EVENTS_SHOWN).map((e) =>
        [new Date(e.atSec * 1000).toLocaleString(), html('span', { class: e.kind }, e.text)])))];
}

function stateOf({ isLeader, state }: ClusterNode): string {
  return !isLeader ? state : isUp(state) ? 'leader' : `last leader; ${state}`;
}

function showVolumes({ volumes }: PageState): void {
  const place = byId('volumes');
  const widthPx = place.clientWidth - 2 * PADDING_PX;
  // not laid out yet: the observer below calls again
  if (widthPx <= 0) return;
  place.replaceChildren(...volumes.map((v) => {
    const nodes = nodesOf(v);
    const leader = nodes.find((n) => n.isLeader);
    const head = v.leader === null ? 'no known leader'
      : `slot ${v.leader.slot} ${isUp(leader?.state) ? 'is the leader'
        : 'was the leader and is down'}, term ${v.leader.term}`;
    return html('section', { 'aria-label': `Volume ${v.fsid}` },
      html('h2', {}, 'Cluster ', html('small', {}, `volume ${v.fsid}: ${head}`)),
      html('div', { class: 'picture' }, picture(v, widthPx)),
      html('div', { class: 'scroll', tabindex: 0, role: 'region', 'aria-label': 'Mounts' },
        table('Mounts', ['Slot', 'State', 'Address', 'Mounted at'], nodes.map((n) =>
          [n.slot === null ? '–' : String(n.slot), stateOf(n), n.address === '' ? '–' : n.address,
            pathOf(n.mountPoint ?? '–')]))),
      waitsOf(v), ...eventsOf(v));
  }));
}

/** The padding of a section in page.css. */
const PADDING_PX = 16;

function findingOf(f: PageFinding): HTMLLIElement {
  return html('li', { class: f.level },
    html('strong', {}, `${f.level}: ${f.check}`),
    html('span', {}, findingText(f)),
    ...f.advice === '' ? [] : [html('span', { class: 'advice' }, f.advice)]);
}

let doctorSec = 0;
function showDoctor({ doctor }: PageState): void {
  if (doctor === null || doctor.atSec === doctorSec) return;
  doctorSec = doctor.atSec;
  const ranks = ['trouble', 'warning', 'note'];
  const bad = doctor.findings.filter((f) => ranks.includes(f.level))
    .sort((a, b) => ranks.indexOf(a.level) - ranks.indexOf(b.level));
  const well = doctor.findings.filter((f) => !ranks.includes(f.level));
  const place = byId('findings');
  const wasOpen = place.querySelector('details')?.open === true;
  const rest = html('details', {}, html('summary', {}, `${well.length} checks passed`),
    html('ul', {}, ...well.map(findingOf)));
  rest.open = wasOpen;
  place.replaceChildren(bad.length === 0 ? html('p', { class: 'quiet' }, 'No problems found.')
    : html('ul', {}, ...bad.map(findingOf)), rest);
}

function showTrack(): void {
  const track = tracks.get(chosen.value) ?? tracks.get(ALL);
  if (track === undefined || last === null) return;
  charts.show(track);
  showNow(last, track);
}

function show(state: PageState): void {
  last = state;
  setText(byId('host'), `on ${state.host}`);
  showStatus(statusOf(state));
  showMounts(state);
  byId('archives').replaceChildren(...state.volumes.flatMap(archivePanel));
  showVolumes(state);
  showDoctor(state);
  showTrack();
}

async function poll(): Promise<void> {
  let againMs = POLL_AGAIN_MS;
  try {
    const response = await fetch(`state/${last?.seq ?? 0}`,
      { signal: AbortSignal.timeout(REPLY_MAX_MS) });
    if (!response.ok) throw new Error(String(response.status));
    const state = await response.json() as PageState;
    if (last !== null && state.seq < last.seq) tracks.clear();
    keep(state);
    if (isPaused()) last = { ...last ?? state, seq: state.seq };
    else show(state);
  } catch {
    showStatus({
      text: 'The dashboard is not responding: is the command still running?', level: 'ill',
    });
    againMs = FAILED_MS;
  }
  setTimeout(() => { void poll(); }, againMs);
}

chosen.addEventListener('change', showTrack);
pause.addEventListener('click', () => {
  pause.setAttribute('aria-pressed', String(!isPaused()));
  pause.textContent = isPaused() ? 'Resume' : 'Pause';
});
let shownPx = 0;
new ResizeObserver(() => {
  // ignore height changes: rendering causes them
  if (shownPx === document.body.clientWidth) return;
  shownPx = document.body.clientWidth;
  if (last !== null) showVolumes(last);
}).observe(document.body);
void poll();
