/**
 * The archive panel: what has a copy, what does not, and the state of targets and agents.
 */
import type { PageArchive, PageQueue, PageVolume } from '../state.js';
import { html, table } from './elements.js';
import * as units from './units.js';

type Tile = [name: string, value: string, more: string, isBad?: boolean];

function counted(n: number, noun: string): string {
  return `${units.count(n)} ${noun}${n === 1 ? '' : 's'}`;
}

function tilesOf({ volume: v, stages, targets, copyBytesPerSec }: PageArchive): Tile[] {
  if (v === null) return [];
  const bad = targets.reduce((sum, t) => sum + t.badCopies, 0);
  const sign = v.complete ? '' : v.estimated === true ? '≈ ' : '≥ ';
  return [
    ['Archived', units.bytes(v.archivedBytes), `in ${counted(v.containers, 'container')}`],
    ['No copy yet', sign + units.bytes(v.uncopiedBytes),
      sign + counted(v.uncopiedFiles, 'file')
        + (v.uncopiedFiles === 0 ? '' : `, oldest ${units.seconds(v.uncopiedAgeSec)}`)],
    ['Copy rate', copyBytesPerSec === null ? '–' : units.bytesPerSec(copyBytesPerSec),
      'this host, last minute'],
    ['Waiting for the archive',
      v.unrecoverableAgeSec === 0 ? '–' : units.seconds(v.unrecoverableAgeSec), 'oldest change'],
    ['Bad copies', units.count(bad),
      v.lostContainers === 0 ? '' : `${units.bytes(v.lostBytes)} has no good copy`,
      bad + v.lostContainers > 0],
    ['Failed files', units.count(v.failedFiles), '', v.failedFiles > 0],
    ['Mean stage latency', stages.count === 0 ? '–' : units.seconds(stages.meanSecs),
      counted(stages.count, 'wait') + (stages.count === 0 || stages.p99BelowSecs === null ? ''
        : `, p99 ≤ ${units.seconds(stages.p99BelowSecs)}`)],
    ['Stage requests', units.count(v.queued), 'queued'],
  ];
}

function stateOf(text: string, isGood: boolean): HTMLElement {
  return html('span', { class: isGood ? 'good' : 'bad' }, text);
}

function region(name: string, head: readonly string[], rows: (Node | string)[][]): HTMLElement {
  return html('div', { class: 'scroll', tabindex: 0, role: 'region', 'aria-label': name },
    table(name, head, rows));
}

function queueOf({ entries, omitted, warnings }: PageQueue): HTMLElement[] {
  const notes = [...omitted > 0 ? [`and ${units.count(omitted)} more`] : [], ...warnings];
  return [
    ...entries.length === 0 ? [] : [region('Queue',
      ['Path', 'Waited', 'UID', 'Host', 'Process', 'Kind', 'State'], entries.map((e) =>
        [html('span', { class: 'path' }, e.path), e.secs === null ? '–' : units.seconds(e.secs),
          e.uid, e.host, e.process, e.kind, e.state]))],
    ...notes.map((note) => html('p', { class: 'more' }, note)),
  ];
}

/** Problems for the page's status line. */
export function archiveProblems({ archive }: PageVolume): string[] {
  if (archive === null) return [];
  return [
    ...(archive.volume?.lostContainers ?? 0) > 0 ? ['Archived data has no good copy'] : [],
    ...archive.targets.filter((t) => t.state !== 'up').map((t) => `Target ${t.name}: ${t.state}`),
    ...archive.agents.filter((a) => !a.state.startsWith('running'))
      .map((a) => `The archive agent of ${a.mountPoint} is ${a.state}`),
  ];
}

/** @returns no element for a volume without an agent */
export function archivePanel({ fsid, archive, queue }: PageVolume): HTMLElement[] {
  if (archive === null) return [];
  const { volume, targets, agents } = archive;
  const head = volume === null ? 'no agent on this host reports its status'
    : `${counted(volume.agents, 'agent')} in the cluster`;
  return [html('section', { class: 'archive', 'aria-label': `Archive of volume ${fsid}` },
    html('h2', {}, 'Archive ', html('small', {}, `volume ${fsid}: ${head}`)),
    html('dl', {}, ...tilesOf(archive).map(([name, value, more, isBad]) =>
      html('div', {}, html('dt', {}, name),
        html('dd', isBad === true ? { class: 'bad' } : {}, value),
        html('dd', { class: 'more' }, more)))),
    html('div', { class: 'columns' },
      ...targets.length === 0 ? [] : [
        region('Targets', ['Name', 'Type', 'State', 'Missing', 'Bad', 'Errors'], targets.map((t) =>
          [t.name, t.kind, stateOf(t.state, t.state === 'up'),
            ...[t.missingCopies, t.badCopies, t.errors].map(units.count)]))],
      region('Agents on this host', ['Mount', 'State', 'Copied', 'Released', 'Staged'],
        agents.map(({ mountPoint, state, counters: c }) =>
          [html('span', { class: 'path' }, mountPoint), stateOf(state, state.startsWith('running')),
            ...c === null ? ['–', '–', '–']
              : [c.copiedBytes, c.releasedBytes, c.stagedBytes].map(units.bytes)]))),
    ...queue ? queueOf(queue) : [])];
}
