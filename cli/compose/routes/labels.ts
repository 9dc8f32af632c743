import type { PathRule } from "../../../agent/proxy/rules/path_rule.ts";
import type { ReadService } from "../dependencies.ts";
import { entriesOf, entryOf, isNull, textOf, type Value } from "../value.ts";

/** Labels of a service for Traefik and Caddy, by their names in lower case. */
export type Labels = ReadonlyMap<string, Value>;

/** What labels ask for one path of one host. */
export interface LabelRoute {
  /** The label with the host names. */
  label: Value;
  /** Absent if the labels lead to no service of the application. */
  target?: ReadService;
  /** Its domain is empty if the labels name none that is valid. */
  rule: PathRule;
  /** Further services that get its requests from the proxy, or may get them. */
  sharers?: readonly ReadService[];
  /** Reports whether a route without a domain may match one. If absent, it counts only for the domains of its own service. */
  mayMatch?: (domain: string) => boolean;
  /** Port of the service; absent if the labels name none. */
  port?: number;
  /** Whether the labels ask for sticky sessions. */
  isSticky?: boolean;
  /** Names of the labels of middlewares and services that have an effect if it is served. */
  usedLabels?: readonly string[];
  /** Why the rule would serve other clients or requests than the labels do; absent if it would serve the same. */
  obstacle?: string;
  /** `protection` if the proxy may turn clients away, `condition` if it leaves some of them to other routes. */
  restriction?: "protection" | "condition";
  /** Among the routes that match a request, the proxy takes the one with the highest priority. */
  priority: number;
  /** Whether the labels state the priority, or rely on it by excluding paths. */
  hasPriority?: boolean;
  /** Whether it takes requests by HTTPS; absent if that depends on the proxy's configuration files. */
  isTls?: boolean;
  /** Whether any of the entry points that it names is known to be public; absent if it names none. */
  hasPublicEntryPoint?: boolean;
  /** Whether it serves no request by plain HTTP. */
  redirectsToHttps?: boolean;
  /** Whether it only redirects from HTTP to HTTPS, as the nodes do by themselves. */
  leadsToHttps?: boolean;
}

/** Reports whether a route keeps some clients from a service. */
export function restricts(
  { restriction, target, sharers = [] }: LabelRoute,
  service: ReadService | undefined,
): boolean {
  return restriction !== undefined && [target, ...sharers].includes(service);
}

export function labelsOf(section: Value): Labels {
  return new Map(
    [section, entryOf(section, "deploy")].flatMap((parent) => [...entriesOf(entryOf(parent, "labels"))])
      .map(([name, value]) => [name.toLowerCase(), value] as const)
      .filter(([name]) => /^(traefik\.|caddy(_\d+)?(\.|$))/.test(name)),
  );
}

/** Returns the texts of the labels whose names begin with `prefix`, by the rest of their names. The items of a list are joined by commas. */
export function optionsBelow(labels: Labels, prefix: string): Map<string, string> {
  const options = new Map<string, string>();
  for (const [name, value] of labels) {
    if (!name.startsWith(prefix)) continue;
    const key = name.slice(prefix.length).replace(/\[\d+\]$/, "");
    options.set(key, options.has(key) ? `${options.get(key)},${text(value)}` : text(value));
  }
  return options;
}

/** The options of a middleware or service, by their names below `prefix`. Remembers which are used, so that the others can be named. */
export class Options {
  /** Full names of the labels. */
  readonly used: string[] = [];

  constructor(private readonly prefix: string, private readonly values: ReadonlyMap<string, string>) {}

  get names(): string[] {
    return [...this.values.keys()];
  }

  /** Returns an option; empty if absent. */
  peek(name: string): string {
    return this.values.get(name) ?? "";
  }

  /** Like {@linkcode peek}, for an option that then has its effect. */
  use(name: string): string {
    this.used.push(this.prefix + name);
    return this.peek(name);
  }
}

export function portOf(digits: string): number | undefined {
  return /^[1-9]\d*$/.test(digits) && Number(digits) <= 0xffff ? Number(digits) : undefined;
}

export function text(value: Value | undefined): string {
  return value === undefined || isNull(value) ? "" : textOf(value).trim();
}

/** Splits a list at its commas. */
export function listOf(list = ""): string[] {
  return list.split(",").map((item) => item.trim()).filter(Boolean);
}

/** Reports whether Go reads a text as true. */
export function isTrue(text = ""): boolean {
  return /^(true|t|1)$/i.test(text);
}

/** Returns the name of a middleware or service in lower case, and without the provider if that is Docker. */
export function localName(name: string): string {
  return name.toLowerCase().replace(/@(docker|swarm)$/, "");
}
