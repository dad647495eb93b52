/**
 * The parsed arguments that a tool gets from the command line, and the error for wrong ones.
 */

/** The arguments of one invocation; options by their long names. */
export interface Args {
  /** Positional argument `i`; a required one is always there. */
  positional(i: number): string;
  optional(i: number): string | undefined;
  rest(): readonly string[];
  flag(long: string): boolean;
  /** The value given last, or undefined. */
  value(long: string): string | undefined;
  /** All values in the order given. */
  values(long: string): readonly string[];
}

/** Wrong options or arguments: reported with a hint at the help. */
export class UsageError extends Error {
  constructor(message: string) {
    super(message);
    this.name = 'UsageError';
  }
}
