/**
 * The cluster diagram: the leader at the top, the other mounts below, and arrows from lock waiters
 * to lock holders. The table beside it has the same information.
 */
import type { KnownMount, PageVolume } from '../state.js';
import { svg } from './elements.js';

/** A mount, or an unused quorum slot. */
export interface ClusterNode {
  rid: string;
  slot: number | null;
  address: string;
  mountPoint: string | null;
  isLeader: boolean;
  /** A short label; normally `healthy`, or `mounted` if this host has no connection to it. */
  state: string;
}

const [BOX_MAX_WIDTH, BOX_HEIGHT, GAP, ROW_GAP] = [176, 58, 14, 54];
/** Approximate character width in a box. */
const CHAR_PX = 7.2;
const ARROW = 7;

/** Position and width of a box. */
interface Place {
  x: number;
  y: number;
  width: number;
}

const STATES: Readonly<Record<string, string>> = {
  connected: 'healthy', lost: 'lost', recovering: 'recovering', fencing: 'being fenced',
};

export function isUp(state: string | undefined): boolean {
  return state === 'healthy' || state === 'mounted';
}

/** All known nodes, the leader first. */
export function nodesOf(v: PageVolume): ClusterNode[] {
  const nodes = new Map<string, ClusterNode>();
  const add = (key: string, given: Partial<ClusterNode>): void => {
    const known = nodes.get(key) ?? { rid: key, slot: null, address: '', mountPoint: null,
      isLeader: false, state: 'healthy' };
    nodes.set(key, { ...known, ...given });
  };
  // Until it is fenced, the leader also lists the previous mount of a member that has rejoined.
  const isCurrent = (m: KnownMount): boolean =>
    !m.member || (v.members?.some(({ rid }) => rid === m.rid) ?? true);
  for (const m of (v.mounts ?? []).filter(isCurrent)) {
    add(m.rid, { address: m.address, mountPoint: m.mountPoint, state: STATES[m.state] ?? m.state });
  }
  for (const m of v.members ?? []) {
    const key = m.rid ?? `slot ${m.slot}`;
    add(key, { slot: m.slot, address: m.address, isLeader: v.leader?.rid === m.rid,
      ...m.mountPoint === null ? {} : { mountPoint: m.mountPoint },
      ...m.rid === null ? { state: m.state === 'unreadable' ? m.state : 'unused' }
        : m.alive === true ? {} : { state: m.alive === false ? 'dead' : 'mounted' } });
  }
  for (const h of v.here) {
    add(h.rid, { mountPoint: h.mountPoint, ...h.slot === null ? {} : { slot: h.slot },
      ...!h.alive ? { state: 'dead' } : !h.answers ? { state: 'unresponsive' } : {} });
  }
  return [...nodes.values()].sort((a, b) => Number(b.isLeader) - Number(a.isLeader) ||
    (a.slot ?? Infinity) - (b.slot ?? Infinity) || (a.rid < b.rid ? -1 : 1));
}

/** Lock waiters and holders, by rid. */
function lockWaits(v: PageVolume): { waiter: string; holder: string; secs: number }[] {
  return v.waiting.flatMap(({ kind, text, secs }) => {
    const [, waiter = '', holders = ''] = / rid (\w+) waits_for ([\w,]+)$/.exec(text) ?? [];
    return kind !== 'lock_request' ? []
      : holders.split(',').map((holder) => ({ waiter, holder, secs }));
  });
}

/** Two boxes fit side by side on a phone. */
function boxWidth(widthPx: number): number {
  return Math.min(BOX_MAX_WIDTH, Math.floor((widthPx - GAP - 4) / 2));
}

/** Truncates at the start, because the end of a path is more informative. */
function fitting(text: string, width: number): string {
  const chars = Math.floor((width - 20) / CHAR_PX);
  return text.length <= chars ? text : `…${text.slice(1 - chars)}`;
}

function box(n: ClusterNode, { x, y, width }: Place): SVGGElement {
  const kind = isUp(n.state) ? n.isLeader ? 'leader' : 'works'
    : n.state === 'unused' ? 'absent' : 'ill';
  const short = (text: string): string => fitting(text, width);
  const title = `${n.isLeader ? 'leader' : n.slot === null ? 'mount' : `slot ${n.slot}`}${
    n.isLeader && n.slot !== null ? `, slot ${n.slot}` : ''}`;
  return svg('g', { class: `node ${kind}`, transform: `translate(${x} ${y})` },
    svg('title', {}, `${title} ${n.address} ${n.mountPoint ?? ''}: ${n.state}`),
    svg('rect', { width, height: BOX_HEIGHT, rx: 8 }),
    svg('text', { x: 10, y: 18, class: 'name' },
      `${title}${isUp(n.state) ? '' : ` – ${n.state}`}`),
    svg('text', { x: 10, y: 34 }, short(n.address)),
    svg('text', { x: 10, y: 50 },
      short(n.mountPoint ?? (n.state === 'unused' ? '' : 'on another host'))));
}

function places(nodes: readonly ClusterNode[], widthPx: number): { at: Place[]; heightPx: number } {
  const width = boxWidth(widthPx);
  const perRow = Math.max(1, Math.floor((widthPx + GAP) / (width + GAP)));
  const above = nodes[0]?.isLeader === true ? 1 : 0;
  const rows = [nodes.slice(0, above)].filter((r) => r.length > 0);
  for (let i = above; i < nodes.length; i += perRow) rows.push(nodes.slice(i, i + perRow));
  const at = rows.flatMap((row, r) => {
    const left = (widthPx - row.length * (width + GAP) + GAP) / 2;
    return row.map((_, i) => ({
      width, x: left + i * (width + GAP), y: 2 + r * (BOX_HEIGHT + (above === 1 ? ROW_GAP : GAP)),
    }));
  });
  return { at, heightPx: (at.at(-1)?.y ?? 0) + BOX_HEIGHT + 2 };
}

/** From the top of a box to the bottom of the leader's; lower rows go between the boxes. */
function link(from: Place, to: Place, className: string): SVGPathElement {
  const [x1, y1, x2, y2] =
    [from.x + from.width / 2, from.y, to.x + to.width / 2, to.y + BOX_HEIGHT];
  const bend = Math.min(ROW_GAP / 2, (y1 - y2) / 2);
  return svg('path', { class: `link ${className}`,
    d: `M${x1} ${y1}C${x1} ${y1 - bend} ${x2} ${y2 + bend} ${x2} ${y2}` });
}

function arrow(from: Place, to: Place, text: string): SVGGElement {
  const [x1, x2] = [from.x + from.width * 0.75, to.x + to.width * 0.25];
  const [y1, y2] = from.y < to.y ? [from.y + BOX_HEIGHT, to.y] : from.y > to.y
    ? [from.y, to.y + BOX_HEIGHT] : [from.y, to.y];
  const lift = from.y === to.y ? -ROW_GAP * 0.6 : 0;
  const [mx, my] = [(x1 + x2) / 2, (y1 + y2) / 2 + lift];
  const angle = Math.atan2(y2 - my, x2 - mx);
  const wing = (turn: number): string => `${x2 - ARROW * Math.cos(angle + turn)} ${
    y2 - ARROW * Math.sin(angle + turn)}`;
  return svg('g', { class: 'wait' }, svg('title', {}, text),
    svg('path', { d: `M${x1} ${y1}Q${mx} ${my} ${x2} ${y2}` +
      `M${wing(0.5)}L${x2} ${y2}L${wing(-0.5)}` }));
}

export function picture(v: PageVolume, widthPx: number): SVGSVGElement {
  const nodes = nodesOf(v);
  const { at, heightPx } = places(nodes, widthPx);
  const placeOf = (rid: string): Place | undefined => at[nodes.findIndex((n) => n.rid === rid)];
  const [leader] = at;
  const links = nodes[0]?.isLeader !== true || leader === undefined ? []
    : nodes.flatMap((n, i) => {
      const place = at[i];
      const works = isUp(n.state) && isUp(nodes[0]?.state);
      return i === 0 || place === undefined || n.state === 'unused' ? []
        : [link(place, leader, works ? 'works' : 'ill')];
    });
  const waits = lockWaits(v).flatMap(({ waiter, holder }) => {
    const [from, to] = [placeOf(waiter), placeOf(holder)];
    return from === undefined || to === undefined ? []
      : [arrow(from, to, 'waits for a lock held by')];
  });
  return svg('svg', { viewBox: `0 0 ${widthPx} ${heightPx}`, width: widthPx, height: heightPx,
    role: 'img', 'aria-label': 'Cluster diagram; the table below has the same data' },
  ...links, ...nodes.flatMap((n, i) => at[i] === undefined ? [] : [box(n, at[i])]), ...waits);
}
