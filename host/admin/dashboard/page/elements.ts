/**
 * DOM helpers. Strings are always inserted as text, never as markup, because names come from users
 * and peers.
 */

type Child = Node | string;
type Attributes = Readonly<Record<string, string | number>>;

function fill<T extends Element>(element: T, attributes: Attributes,
  children: readonly Child[]): T {
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, String(value));
  element.append(...children);
  return element;
}

export function html<K extends keyof HTMLElementTagNameMap>(name: K, attributes: Attributes = {},
  ...children: Child[]): HTMLElementTagNameMap[K] {
  return fill(document.createElement(name), attributes, children);
}

export function svg<K extends keyof SVGElementTagNameMap>(name: K, attributes: Attributes = {},
  ...children: Child[]): SVGElementTagNameMap[K] {
  return fill(document.createElementNS('http://www.w3.org/2000/svg', name), attributes, children);
}

/** An element of index.html. */
export function byId(id: string): HTMLElement {
  const found = document.getElementById(id);
  if (found === null) throw new Error(`no element ${id}`);
  return found;
}

/** A table with a heading row; its first column names the rows. */
export function table(caption: string, head: readonly string[],
  rows: readonly (readonly Child[])[]): HTMLTableElement {
  return html('table', {}, html('caption', {}, caption),
    html('thead', {}, html('tr', {}, ...head.map((h) => html('th', { scope: 'col' }, h)))),
    html('tbody', {}, ...rows.map((row) => html('tr', {}, ...row.map((cell, i) =>
      i === 0 ? html('th', { scope: 'row' }, cell) : html('td', {}, cell))))));
}
