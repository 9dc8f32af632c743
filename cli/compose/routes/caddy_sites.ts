import { openRule } from "../../../agent/proxy/rules/path_rule.ts";
import { parseDomainName } from "../../parse/values.ts";
import type { ReadService } from "../dependencies.ts";
import { type LabelRoute, labelsOf, portOf, text } from "./labels.ts";

/** Directives of Caddy that neither restrict clients nor change paths. */
const DISPENSABLE = ["encode", "header", "log"];

/** Reads the sites of caddy-docker-proxy: `caddy` or `caddy_N` with addresses, and directives below it. */
export function caddyRoutes(target: ReadService): LabelRoute[] {
  const labels = labelsOf(target.section);
  return [...labels].filter(([name]) => /^caddy(_\d+)?$/.test(name)).flatMap(([site, label]) => {
    const proxy = `${site}.reverse_proxy`;
    const upstreams = /^\{\{\s*upstreams(?:\s+http)?(?:\s+(\d+))?\s*\}\}$/.exec(text(labels.get(proxy)));
    const directive = [...labels.keys()].find((name) =>
      name.startsWith(`${site}.`) && name !== proxy && name !== `${site}.tls` &&
      !DISPENSABLE.includes(name.split(".")[1])
    );
    const port = portOf(upstreams?.[1] ?? "80");
    const obstacle = [
      directive && `${directive} would not be applied`,
      !upstreams && `${proxy} is not {{upstreams PORT}}`,
      port === undefined && `${upstreams?.[1]} is not a port`,
    ].find(Boolean) || undefined;
    const common = {
      label,
      target,
      port,
      priority: 0,
      ...(directive && { restriction: "protection" as const }),
    };
    return text(label).split(/[\s,]+/).map((address): LabelRoute => {
      try {
        return {
          ...common,
          obstacle,
          rule: openRule(parseDomainName(address.replace(/^https?:\/\/|:(80|443)$/g, ""))),
        };
      } catch (error) {
        return { ...common, obstacle: `of ${(error as Error).message}`, rule: openRule("") };
      }
    });
  });
}
