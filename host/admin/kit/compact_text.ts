/**
 * A text without its white space, in which each character still knows its line.
 *
 * Two texts that differ only in white space, invisible characters or the style of their quotes
 * have the same compact form. A position is an index into that form.
 */
const WHITE_SPACE = /[\s\u0085\p{Cf}]+/gu;

export function compact(text: string): string {
  return text.replace(WHITE_SPACE, '')
    .replace(/[\u201c-\u201e]/g, '"')
    .replace(/[\u2018-\u201a]/g, "'");
}

/** The positions from `start` up to, but not including, `end`. */
export interface Span {
  start: number;
  end: number;
}

export class CompactText {
  readonly chars: string;
  /** The position at which each line starts, and then the length. */
  private readonly starts = [0];

  constructor(readonly lines: readonly string[]) {
    const parts = lines.map(compact);
    this.chars = parts.join('');

    let position = 0;
    for (const part of parts) {
      position += part.length;
      this.starts.push(position);
    }
  }

  /** Counts from 1. A position outside the text belongs to the nearest character. */
  lineNrAt(position: number): number {
    const inside = Math.max(0, Math.min(position, this.chars.length - 1));

    let low = 0;
    let high = this.lines.length;
    while (low < high) {
      const middle = (low + high) >> 1;
      if ((this.starts[middle] ?? 0) > inside) high = middle;
      else low = middle + 1;
    }
    return low;
  }

  spanOf(lineNr: number): Span {
    return { start: this.starts[lineNr - 1] ?? 0, end: this.starts[lineNr] ?? 0 };
  }

  /** The text with a span removed. All lines keep their numbers. */
  without({ start, end }: Span): CompactText {
    return new CompactText(this.lines.map((line, i) => {
      const own = this.spanOf(i + 1);
      if (own.end <= start || own.start >= end) return line;

      const head = line.slice(0, offsetAfter(line, start - own.start));
      const tail = line.slice(offsetAfter(line, end - own.start));
      return head + tail;
    }));
  }
}

/** The offset in a line that follows the first `count` characters of its compact form. */
function offsetAfter(line: string, count: number): number {
  let offset = 0;
  let seen = 0;
  for (const char of line) {
    if (seen >= count) break;

    offset += char.length;
    seen += compact(char).length;
  }
  return offset;
}
