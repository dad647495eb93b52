/**
 * The page of `scoutfs dashboard`: asks what is new, gets an answer when there is something, about
 * once a second, and shows it.
 *
 * A tab in the background asks less often, because browsers slow its timers down; the charts are
 * complete all the same. What the page says is made of elements and texts, never of markup.
 */
import { SERIES } from '../state.js';
import type { PageFinding, PageState, PageVolume, Track } from '../state.js';
import { Charts } from './charts.js';
import { byId, html, table } from './elements.js';
import { nodesOf, picture } from './picture.js';
import type { ClusterNode } from './picture.js';
import * as units from './units.js';

const ASK_AGAIN_MS = 100;
const FAILED_MS = 1000;
const ANSWER_MAX_MS = 6000;
const POINTS_MAX = 600;
/** Shorter waits are what work looks like. */
const WAIT_SHOWN_SECS = 1;
/** Under this name all mounts together. */
const ALL = '';

const KINDS: Readonly<Record<string, string>> = {
  server: 'a server', request: 'an answer of the server', lock: 'a lock', commit: 'a commit',
  device: 'a device', member: 'the quorum', fence: 'a fence agent', recovery: 'recovery',
  farewell: 'leave to go', lock_request: 'a lock of another mount', daemon: 'its daemon',
  offline: 'offline data',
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
  // A status that has not changed is not read out again.
  if (element.textContent !== text) element.textContent = text;
}

/** Adds what is new, and forgets mounts that are gone. */
function keep(state: PageState): void {
  for (const name of tracks.keys()) if (!(name in state.tracks)) tracks.delete(name);
  for (const [name, news] of Object.entries(state.tracks)) {
    const known = tracks.get(name);
    if (known === undefined) {
      tracks.set(name, news);
      continue;
    }
    for (const column of ['at', ...SERIES] as const) {
      known[column] = [...known[column], ...news[column]].slice(-POINTS_MAX);
    }
  }
}

/** One line that says what is wrong, or that nothing is. */
function summary({ volumes }: PageState): { text: string; isWell: boolean } {
  const troubles = volumes.flatMap((v) => [
    ...v.here.filter((h) => !h.alive).map((h) => `${h.mountPoint}: the daemon is dead`),
    ...v.here.filter((h) => h.alive && !h.answers).map((h) => `${h.mountPoint} does not answer`),
    ...v.members !== null && v.leader === null ? ['There is no leader'] : [],
    ...(v.mounts ?? []).filter((m) => m.state !== 'connected' && m.mountPoint === null)
      .map((m) => `${m.address} is ${m.state}`),
  ]);
  const mounts = volumes.reduce((n, v) => n + v.here.length, 0);
  if (mounts === 0) return { text: 'No volume is mounted on this host.', isWell: false };
  return troubles.length > 0 ? { text: troubles.join('. '), isWell: false }
    : { text: mounts === 1 ? 'The mount works.' : `All ${mounts} mounts work.`, isWell: true };
}

function showStatus(text: string, isWell: boolean): void {
  const status = byId('status');
  setText(status, text);
  status.className = isWell ? 'well' : 'ill';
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
      const percent = Math.floor(space.free / Math.max(1, space.size) * 100);
      return [`Free for ${kind}${volumes.length > 1 ? ` of ${v.fsid.slice(0, 6)}` : ''}`,
        units.bytes(space.free), `${percent} % of ${units.bytes(space.size)}`];
    }));
  const operations = latest('reads') + latest('writes') + latest('names') + latest('changes');
  const tiles: [string, string, string][] = [
    ['Operations', `${units.count(operations)}/s`,
      latest('slowSecs') === 0 ? '' : `99 of 100 within ${units.seconds(latest('slowSecs'))}`],
    ['Read', units.bytesPerSec(latest('readBytes')), 'without the page cache'],
    ['Written', units.bytesPerSec(latest('writtenBytes')), ''],
    ...free,
    ['Wait for offline data', units.count(latest('offlineWaiters')), 'operations'],
  ];
  byId('now').replaceChildren(...tiles.map(([name, value, more]) =>
    html('div', {}, html('dt', {}, name), html('dd', {}, value),
      html('dd', { class: 'more' }, more))));
}

/** May be broken anywhere, unlike words. */
function pathOf(path: string): HTMLElement {
  return html('span', { class: 'path' }, path);
}

function waitsOf(v: PageVolume): HTMLElement {
  const waits = v.waiting.filter((w) => w.secs >= WAIT_SHOWN_SECS || w.kind === 'daemon');
  if (waits.length === 0) return html('p', { class: 'quiet' }, 'Nothing waits.');
  return html('div', { class: 'scroll', tabindex: 0, role: 'region', 'aria-label': 'What waits' },
    table('What waits', ['Mount', 'For', 'Since', 'Exactly'], waits.map((w) =>
      [pathOf(w.mountPoint), KINDS[w.kind] ?? w.kind,
        w.kind === 'daemon' ? '–' : units.seconds(w.secs), html('code', {}, w.text)])));
}

function stateOf({ isLeader, state }: ClusterNode): string {
  return !isLeader ? state : state === 'works' ? 'leads' : `led; ${state}`;
}

function showVolumes({ volumes }: PageState): void {
  const place = byId('volumes');
  const widthPx = place.clientWidth - 2 * PADDING_PX;
  // not laid out yet: the observer below calls again
  if (widthPx <= 0) return;
  place.replaceChildren(...volumes.map((v) => {
    const nodes = nodesOf(v);
    const leader = nodes.find((n) => n.isLeader);
    const head = v.leader === null ? 'no leader is known'
      : `slot ${v.leader.slot} ${leader?.state === 'works' ? 'leads' : 'led and is gone'}, term ${
        v.leader.term}`;
    return html('section', { 'aria-label': `Volume ${v.fsid}` },
      html('h2', {}, 'Cluster ', html('small', {}, `volume ${v.fsid}: ${head}`)),
      html('div', { class: 'picture' }, picture(v, widthPx)),
      html('div', { class: 'scroll', tabindex: 0, role: 'region', 'aria-label': 'Mounts' },
        table('Mounts', ['Slot', 'State', 'Address', 'Mounted at'], nodes.map((n) =>
          [n.slot === null ? '–' : String(n.slot), stateOf(n), n.address === '' ? '–' : n.address,
            pathOf(n.mountPoint ?? '–')]))),
      waitsOf(v));
  }));
}

/** Of a section in page.css. */
const PADDING_PX = 16;

function findingOf(f: PageFinding): HTMLLIElement {
  return html('li', { class: f.level },
    html('strong', {}, `${f.level}: ${f.check}`),
    html('span', {}, f.subject === '' ? f.text : `${f.subject}: ${f.text}`),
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
  const rest = html('details', {}, html('summary', {}, `${well.length} checks found nothing`),
    html('ul', {}, ...well.map(findingOf)));
  rest.open = wasOpen;
  place.replaceChildren(bad.length === 0 ? html('p', { class: 'quiet' }, 'Nothing is wrong.')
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
  const { text, isWell } = summary(state);
  showStatus(text, isWell);
  showMounts(state);
  showVolumes(state);
  showDoctor(state);
  showTrack();
}

async function ask(): Promise<void> {
  let againMs = ASK_AGAIN_MS;
  try {
    const answer = await fetch(`state/${last?.seq ?? 0}`,
      { signal: AbortSignal.timeout(ANSWER_MAX_MS) });
    if (!answer.ok) throw new Error(String(answer.status));
    const state = await answer.json() as PageState;
    if (last !== null && state.seq < last.seq) tracks.clear();
    keep(state);
    if (isPaused()) last = { ...last ?? state, seq: state.seq };
    else show(state);
  } catch {
    showStatus('The dashboard does not answer: is the command still running?', false);
    againMs = FAILED_MS;
  }
  setTimeout(() => { void ask(); }, againMs);
}

chosen.addEventListener('change', showTrack);
pause.addEventListener('click', () => {
  pause.setAttribute('aria-pressed', String(!isPaused()));
  pause.textContent = isPaused() ? 'Go on' : 'Pause';
});
let shownPx = 0;
new ResizeObserver(() => {
  // its own height changes with what is shown
  if (shownPx === document.body.clientWidth) return;
  shownPx = document.body.clientWidth;
  if (last !== null) showVolumes(last);
}).observe(document.body);
void ask();
