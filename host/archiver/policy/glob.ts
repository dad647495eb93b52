/**
 * The patterns of policy rules: `*`, `**`, `?`, `[...]`, `{a,b}` and backslash escapes.
 *
 * Users choose the names that are matched, and a backtracking matcher takes minutes for a name of
 * 250 underscores. A pattern therefore becomes an automaton whose states all advance together.
 *
 * Invariants
 *   - the steps of a match are proportional to the path's length times the pattern's length
 *   - a path that matches in Unicode's composed form (NFC) matches in every spelling, such as the
 *     decomposed one of macOS
 *   - a path that matches as it is spelled always matches, so no stored rule loses a file
 */
const NON_ASCII = /[\x80-\uffff]/;
const SLASH = 0x2f;
const POSIX_CLASSES: Readonly<Record<string, RegExp>> = {
  alnum: /[a-zA-Z0-9]/, alpha: /[a-zA-Z]/, ascii: /\p{ASCII}/u, blank: /[ \t]/, cntrl: /\p{Cc}/u,
  digit: /\d/, graph: /[!-~]/, lower: /[a-z]/, print: /[ -~]/, punct: /[!-/:-@[-`{-~]/,
  space: /[ \t-\r]/, upper: /[A-Z]/, word: /\w/, xdigit: /[A-Fa-f0-9]/,
};

type Test = (codePoint: number) => boolean;

/** With a test, a state consumes one character. Without, it leads to all of `next` at once. */
interface State {
  test: Test | null;
  next: State[];
  /** The last step that has reached it. */
  step: number;
}

/** Makes the states of a piece of the pattern, given the state that follows it. */
type Piece = (next: State) => State;

const state = (test: Test | null, ...next: State[]): State => ({ test, next, step: 0 });
const one = (test: Test): Piece => (next) => state(test, next);
const literal = (char: string): Piece => {
  const wanted = char.codePointAt(0);
  return one((c) => c === wanted);
};
const sequence = (pieces: readonly Piece[]): Piece => (next) =>
  pieces.reduceRight((after, piece) => piece(after), next);
const either = (pieces: readonly Piece[]): Piece => (next) =>
  state(null, ...pieces.map((piece) => piece(next)));
const repeated = (test: Test): Piece => (next) => {
  const loop = state(null, next);
  loop.next.push(state(test, loop));
  return loop;
};

const isInName: Test = (c) => c !== SLASH;
const ANYTHING = repeated(() => true);
const DIRECTORIES = either([sequence([]), sequence([ANYTHING, literal('/')])]);

class Parser {
  private readonly chars: string[];
  private at = 0;

  constructor(pattern: string) {
    this.chars = Array.from(pattern);
  }

  /** Reads up to the end, or within braces up to `,` or `}`. */
  pieces(isInBraces: boolean, beginsName: boolean): Piece {
    const pieces: Piece[] = [];
    for (let isStart = beginsName; !this.isEnd(isInBraces);) {
      const char = this.chars[this.at++] ?? '';
      if (char === '*') pieces.push(this.stars(isInBraces, isStart));
      else if (char === '?') pieces.push(one(isInName));
      else if (char === '[') pieces.push(this.bracket());
      else if (char === '{') pieces.push(this.braces(isStart));
      else if (char === ']') throw new SyntaxError('unopened [');
      else pieces.push(literal(char === '\\' ? this.chars[this.at++] ?? char : char));
      isStart = this.chars[this.at - 1] === '/';
    }
    return sequence(pieces);
  }

  private isEnd(isInBraces: boolean): boolean {
    const char = this.chars[this.at];
    return char === undefined || (isInBraces && ',}'.includes(char));
  }

  /** Two stars cross directories only if they are a whole component, or braces follow them. */
  private stars(isInBraces: boolean, isStart: boolean): Piece {
    const first = this.at;
    while (this.chars[this.at] === '*') this.at++;
    if (!isStart || this.at !== first + 1) return repeated(isInName);
    if (this.isEnd(isInBraces) || this.chars[this.at] === '{') return ANYTHING;
    if (this.chars[this.at] !== '/') return repeated(isInName);
    this.at++;
    return DIRECTORIES;
  }

  private braces(isStart: boolean): Piece {
    const choices: Piece[] = [];
    do choices.push(this.pieces(true, isStart));
    while (this.chars[this.at++] === ',');
    if (this.chars[this.at - 1] !== '}') throw new SyntaxError('unclosed {');
    return choices.length > 1 ? either(choices)
      : sequence([literal('{'), ...choices, literal('}')]);
  }

  private bracket(): Piece {
    const start = this.at - 1;
    const isNegated = ['!', '^'].includes(this.chars[this.at] ?? '');
    if (isNegated) this.at++;
    const tests: Test[] = [];
    do tests.push(this.member());
    while (this.chars[this.at] !== ']');
    const text = this.chars.slice(start, ++this.at);
    const set = one((c) => c !== SLASH && tests.some((test) => test(c)) !== isNegated);
    // "report [final].pdf" is more likely a name than a set of letters, so it matches both.
    const isPlain = !isNegated && !/[-*+?.^${}(|)[\]\\]/.test(text.slice(1, -1).join(''));
    return isPlain ? either([set, sequence(text.map(literal))]) : set;
  }

  private member(): Test {
    const [whole = '', name = ''] = /^\[:(\w+):\]/.exec(
      this.chars.slice(this.at, this.at + 10).join('')) ?? [];
    const named = Object.hasOwn(POSIX_CLASSES, name) ? POSIX_CLASSES[name] : undefined;
    if (named !== undefined) {
      this.at += whole.length;
      return (c) => named.test(String.fromCodePoint(c));
    }
    const low = this.codePoint();
    if (this.chars[this.at] !== '-' || this.chars[this.at + 1] === ']') return (c) => c === low;
    this.at++;
    const high = this.codePoint();
    if (high < low) throw new SyntaxError('descending range');
    return (c) => c >= low && c <= high;
  }

  private codePoint(): number {
    if (this.chars[this.at] === '\\') this.at++;
    const codePoint = this.chars[this.at++]?.codePointAt(0);
    if (codePoint === undefined) throw new SyntaxError('unclosed [');
    return codePoint;
  }
}

/** Whether a pattern may match a file in one directory, and not the same name in another. */
export function dependsOnDirectories(pattern: string): boolean {
  const isAnyPath = pattern === '**';
  const isAnyDirectory = pattern.startsWith('**/') && !/\/|\*\*/.test(pattern.slice('**/'.length));
  return !isAnyPath && !isAnyDirectory;
}

/** @throws SyntaxError */
function exactMatcher(pattern: string): (path: string) => boolean {
  const end = state(null);
  const start = new Parser(pattern).pieces(false, true)(end);
  let step = 0;
  /** The states that wait for a character, given those that were just reached. */
  const advance = (reached: State[]): State[] => {
    const waiting: State[] = [];
    step++;
    for (let each = reached.pop(); each !== undefined; each = reached.pop()) {
      if (each.step === step) continue;
      each.step = step;
      if (each.test === null) reached.push(...each.next);
      else waiting.push(each);
    }
    return waiting;
  };
  return (path) => {
    let waiting = advance([start]);
    for (const char of path) {
      if (waiting.length === 0) return false;
      const codePoint = char.codePointAt(0) ?? 0;
      const reached: State[] = [];
      for (const { test, next } of waiting) if (test?.(codePoint) === true) reached.push(...next);
      waiting = advance(reached);
    }
    return end.step === step;
  };
}

export const composedOf = (text: string): string =>
  (NON_ASCII.test(text) ? text.normalize('NFC') : text);

function composedMatcher(pattern: string): ((path: string) => boolean) | null {
  try {
    return composedOf(pattern) === pattern ? null : exactMatcher(composedOf(pattern));
  } catch {
    // NFC replaces some characters, which can turn a valid range into a descending one.
    return null;
  }
}

/**
 * Compiles a pattern for whole paths. A caller with many patterns can compose each path once.
 * @throws SyntaxError
 */
export function globMatcher(pattern: string): (path: string, composed?: string) => boolean {
  const matches = exactMatcher(pattern);
  const matchesComposed = composedMatcher(pattern);
  if (matchesComposed === null) {
    return (path, composed = composedOf(path)) =>
      matches(path) || (composed !== path && matches(composed));
  }
  return (path, composed = composedOf(path)) => matches(path) || matchesComposed(composed);
}
