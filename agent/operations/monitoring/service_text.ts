import { type RequestCounts, SERVICE_BOUNDS_SECONDS } from "../../proxy/mod.ts";

/** This node's share of a service's load. */
export interface ServiceTotals {
  cpuUs: number;
  memoryBytes: number;
  restarts: number;
  /** Absent until this node has received a request for the service. */
  requests?: RequestCounts;
}

interface Family {
  name: string;
  type: "counter" | "gauge" | "histogram";
  help: string;
  /** Returns a service's lines without the metric's name. `labels` has no braces. */
  samples(labels: string, totals: ServiceTotals): string[];
}

const FAMILIES: readonly Family[] = [
  {
    name: "hypercore_service_cpu_seconds_total",
    type: "counter",
    help: "CPU time of the service's workloads on this node",
    samples: (labels, { cpuUs }) => [`{${labels}} ${cpuUs / 1e6}`],
  },
  {
    name: "hypercore_service_memory_bytes",
    type: "gauge",
    help: "Memory of the service's workloads on this node, without cached files",
    samples: (labels, { memoryBytes }) => [`{${labels}} ${memoryBytes}`],
  },
  {
    name: "hypercore_service_restarts_total",
    type: "counter",
    help: "Restarts of the service's workloads on this node",
    samples: (labels, { restarts }) => [`{${labels}} ${restarts}`],
  },
  {
    name: "hypercore_service_requests_total",
    type: "counter",
    help: "Requests for the service that clients have sent to this node, by status class",
    samples: (labels, { requests }) =>
      requests?.statuses.map((count, i) => `{${labels},code="${i + 1}xx"} ${count}`) ?? [],
  },
  {
    name: "hypercore_service_request_duration_seconds",
    type: "histogram",
    help: "Time from the request head to the end of the response",
    samples: (labels, { requests }) => requests ? histogram(labels, requests) : [],
  },
];

/**
 * Formats the totals by `APPLICATION/SERVICE` as Prometheus text. prom-client is not used, because its
 * histograms cannot take counts that another process has collected.
 */
export function serviceText(services: ReadonlyMap<string, ServiceTotals>): string {
  const labeled = Array.from(services, ([id, totals]) => {
    // A line break or quote in a name from another node would make Prometheus reject the whole scrape.
    const [application, service] = id.replaceAll(/[\\"\n]/g, "_").split("/");
    return { labels: `application="${application}",service="${service}"`, totals };
  });
  let text = "";
  for (const { name, type, help, samples } of FAMILIES) {
    text += `# HELP ${name} ${help}\n# TYPE ${name} ${type}\n`;
    for (const { labels, totals } of labeled) {
      for (const sample of samples(labels, totals)) text += `${name}${sample}\n`;
    }
  }
  return text;
}

function histogram(labels: string, { durations, sumSeconds }: RequestCounts): string[] {
  let count = 0;
  const buckets = durations.map((each, i) =>
    `_bucket{${labels},le="${SERVICE_BOUNDS_SECONDS[i] ?? "+Inf"}"} ${count += each}`
  );
  return [...buckets, `_sum{${labels}} ${sumSeconds}`, `_count{${labels}} ${count}`];
}
