/**
 * Groups the violations by kind. Within a kind it keeps the shortest sequence for each start and
 * each kind of disaster, so that a frequent fault does not hide a rare one.
 */
import type { Violation } from './world.js';

export interface Finding extends Violation {
  start: string;
  steps: readonly string[];
}

function commandOf({ start, steps }: Finding): string {
  return `--start ${start} --sequence ${steps.length === 0 ? "''" : steps.join()}`;
}

export class Findings {
  private readonly kinds = new Map<string, { count: number; shortest: Map<string, Finding> }>();

  get isEmpty(): boolean {
    return this.kinds.size === 0;
  }

  add(start: string, steps: readonly string[], violations: readonly Violation[]): void {
    const disaster = steps.find((step) => /^(load|rollback|rebuild|recover)/.test(step));
    const key = `${start} ${disaster}`;

    for (const kind of new Set(violations.map((each) => each.kind))) {
      const group = this.kinds.get(kind) ?? { count: 0, shortest: new Map<string, Finding>() };
      this.kinds.set(kind, group);
      group.count++;
      if (steps.length >= (group.shortest.get(key)?.steps.length ?? Infinity)) continue;

      const texts = violations.filter((each) => each.kind === kind).map(({ text }) => text);
      group.shortest.set(key, { kind, start, steps, text: [...new Set(texts)].join('; ') });
    }
  }

  lines(): string[] {
    return [...this.kinds].flatMap(([kind, { count, shortest }]) => [
      `${kind} (sequences: ${count})`,
      ...[...shortest.values()].sort((a, b) => a.steps.length - b.steps.length)
        .map((finding) => `  ${commandOf(finding)}: ${finding.text}`),
    ]);
  }
}
