/**
 * Produces the warnings of `hypercore check` about who can access the cluster because nodes run with
 * `--insecure`.
 */

import { isLoopback } from "../../../../runtime/lib/hosts.ts";
import type { Finding } from "./finding.ts";

/** How a node that runs with `--insecure` can be reached. */
export interface InsecureNode {
  name: string;
  /** Whether the node has the cluster's keys, and therefore requires join tokens. */
  isEnrolled: boolean;
  hasGossipKey: boolean;
  /** The addresses on which the node listens for gossip (`gossipHost`) and for API calls (`apiHosts`). */
  gossipHost: string;
  apiHosts: readonly string[];
}

/**
 * Returns a finding for each way in which other machines can get access without a token. Returns none if the
 * node runs without `--insecure`.
 */
export function openAccessFindings(node: InsecureNode | undefined): Finding[] {
  if (node === undefined) return [];
  const common = { status: "warning", topic: "access", subject: node.name } as const;
  const findings: Finding[] = [];
  if (!node.isEnrolled && !isLoopback(node.gossipHost)) {
    const who = node.hasGossipKey ? "has the gossip key" : "reaches the gossip port";
    findings.push({
      ...common,
      aspect: "join",
      text:
        `it runs with --insecure and without cluster keys, so any machine that ${who} can join and start containers`,
      remedy: "restart one node without --insecure and --join, and then the others with a join token from it",
    });
  }
  if (!node.apiHosts.every(isLoopback)) {
    findings.push({
      ...common,
      aspect: "api",
      text:
        "it runs with --insecure, so any machine that reaches its API controls the cluster without a token",
      remedy: "restart it without --insecure, or bind its API to loopback",
    });
  }
  return findings;
}
