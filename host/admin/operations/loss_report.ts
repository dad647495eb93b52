/**
 * The one report of a recovery. Each line begins with its kind:
 *
 *   note      what was done, or what the administrator should know
 *   detail    a message of an operation, usually about one file
 *   loss      something did not come back exactly
 *   failure   archived data cannot be read
 *
 * Invariant: a line is in the file before the recovery continues. A repeated step does not name a
 * file again that its interrupted run has dealt with.
 */
import * as fs from 'node:fs';
import { dirname } from 'node:path';
import { InoBitmap } from '../../archiver.js';
import { syncPath } from '../../env/os/whole_file.js';
import { counted, printable } from '../../util/text.js';
import type { ToolIo } from '../io.js';

/** Beyond this, a line can appear twice. */
const REMEMBERED_LINES_MAX = 100_000;
const PRINTED_LINES_MAX = 50;

type Kind = 'note' | 'detail' | 'loss' | 'failure';

export function exemptNote(count: number): string {
  return `The policy gives up the data of ${counted(count, 'file')} whose rule makes no copies.`;
}

export class LossReport {
  hasLosses = false;
  hasFailures = false;
  /** The files that are lost because their rule makes no copies. They get one note. */
  exempt = new InoBitmap();
  /** The note leaves these out: a dump can have a file under another rule than the catalogue. */
  lost = new InoBitmap();
  private readonly remembered = new Set<string>();
  private printedLines = 0;

  /** @param path null for a report that is only printed */
  constructor(readonly path: string | null, private readonly io: Pick<ToolIo, 'err'>) {
    if (path === null || !fs.existsSync(path)) return;

    const text = fs.readFileSync(path);
    for (let at = 0, end = text.indexOf('\n'); end >= 0; end = text.indexOf('\n', at)) {
      this.remember(text.toString('utf8', at, end));
      at = end + 1;
    }
  }

  /** The lines so far, or the first of very many. */
  get lines(): string[] {
    return [...this.remembered];
  }

  /** Those of `lines` that are notes, without their kind. */
  get notes(): string[] {
    const prefix = 'note: ';
    return this.lines.filter((line) => line.startsWith(prefix))
      .map((line) => line.slice(prefix.length));
  }

  add(kind: Kind, text: string): void {
    const line = `${kind}: ${printable(text)}`;
    if (this.remembered.has(line)) return;
    this.remember(line);

    if (this.path !== null) fs.appendFileSync(this.path, `${line}\n`, { mode: 0o600 });
    if (kind !== 'note') this.print(kind === 'detail' ? printable(text) : line);
  }

  /** Call it after the last step that counts them. */
  noteExempt(): void {
    let count = 0;
    for (const ino of this.exempt) if (!this.lost.has(ino)) count++;
    if (count > 0) this.add('note', exemptNote(count));
  }

  /** For a report that is only printed, when its recovery starts again. */
  clear(): void {
    this.remembered.clear();
    this.exempt = new InoBitmap();
    this.lost = new InoBitmap();
    this.hasLosses = false;
    this.hasFailures = false;
  }

  sync(): void {
    if (this.path === null || !fs.existsSync(this.path)) return;
    syncPath(this.path);
    syncPath(dirname(this.path));
  }

  private remember(line: string): void {
    if (this.remembered.size < REMEMBERED_LINES_MAX) this.remembered.add(line);
    if (line.startsWith('failure: ')) this.hasFailures = true;
    if (line.startsWith('loss: ') || this.hasFailures) this.hasLosses = true;
  }

  private print(line: string): void {
    this.printedLines++;
    if (this.path === null || this.printedLines <= PRINTED_LINES_MAX) this.io.err(line);
    else if (this.printedLines === PRINTED_LINES_MAX + 1) this.io.err(`more in ${this.path}`);
  }
}
