/**
 * Formats a mount's metric values in the Prometheus exposition format.
 */
import type { Metric as ClientMetric, MetricObjectWithValues, MetricValue } from 'prom-client';
import { Registry } from 'prom-client';
import { TIME_BOUNDS_SEC } from '../../observe/op_times.js';
import type { Histogram } from '../../observe/op_times.js';
import type { Metric, MetricValues } from './table.js';
import { METRICS } from './table.js';

type Value = MetricValue<string> & { metricName?: string };

/** Prometheus buckets are cumulative. */
function histogramValues(m: Metric, labels: Record<string, string>, h: Histogram): Value[] {
  const { name } = m;
  const bounds = (m.type === 'histogram' ? m.boundsSec : undefined) ?? TIME_BOUNDS_SEC;
  let below = 0;
  const buckets = h.buckets.map((n, i) => {
    below += n;
    const le = i < bounds.length ? String(bounds[i]) : '+Inf';
    return { metricName: `${name}_bucket`, labels: { ...labels, le }, value: below };
  });
  return [...buckets, { metricName: `${name}_sum`, labels, value: h.sum },
    { metricName: `${name}_count`, labels, value: below }];
}

function valuesFor(m: Metric, found: MetricValues[string] | undefined): Value[] {
  if (found === undefined) return [];
  if (typeof found === 'number') return [{ labels: {}, value: found }];
  const label = 'label' in m ? m.label.name : '';
  return Object.entries(found).flatMap(([name, value]: [string, number | Histogram]) => {
    const labels = { [label]: name };
    return typeof value === 'number' ? [{ labels, value }] : histogramValues(m, labels, value);
  });
}

/** Formats metric values. `labels` are added to every series. */
export class Exposition {
  private readonly registry = new Registry();
  private values: MetricValues = {};

  constructor(labels: Readonly<Record<string, string>>) {
    this.registry.setDefaultLabels(labels);
    for (const m of METRICS) {
      // The minimum that the registry needs. The library's metric classes would keep their own
      // counts.
      const shown = { name: m.name, get: () => Promise.resolve(this.shown(m)) };
      this.registry.registerMetric(shown as unknown as ClientMetric);
    }
  }

  get contentType(): string {
    return this.registry.contentType;
  }

  text(values: MetricValues): Promise<string> {
    this.values = values;
    return this.registry.metrics();
  }

  private shown(m: Metric): MetricObjectWithValues<Value> {
    return {
      name: m.name, help: m.help, type: m.type as never,
      aggregator: 'sum', collect: () => undefined,
      values: valuesFor(m, this.values[m.name]),
    };
  }
}
