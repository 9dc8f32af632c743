/**
 * Workloads query the node's name server on port 53 of their gateway, but the server listens on another port,
 * and nft rules redirect the queries. If the server bound port 53, no other program could listen on
 * 0.0.0.0:53, as Docker does when it publishes Pi-hole's port.
 *
 * @module
 */

import { NAME_SERVER_PORT } from "../../lib/hosts.ts";

/**
 * Returns the nft chains that redirect port 53 of the gateway to {@linkcode NAME_SERVER_PORT}. They rewrite
 * the port of queries after all firewalls, and the port of responses before connection tracking. So the
 * machine's own firewall sees only port 53. With ordinary NAT, it would see the other port, and might block
 * it.
 */
export function nameServerChains(gateway: string): string {
  const forBoth = (rule: (protocol: string) => string) => ["udp", "tcp"].map(rule).join("\n    ");
  const query = (protocol: string) =>
    `ip daddr ${gateway} iifname @veths ${protocol} dport 53 ${protocol} dport set ${NAME_SERVER_PORT}`;
  const response = (protocol: string) =>
    `ip saddr ${gateway} oifname @veths ${protocol} sport ${NAME_SERVER_PORT} ${protocol} sport set 53`;
  return `  chain to_name_server {
    type filter hook input priority 2000000; policy accept;
    ip daddr ${gateway} meta l4proto { tcp, udp } th dport ${NAME_SERVER_PORT} drop
    ${forBoth(query)}
  }
  chain from_name_server {
    type filter hook output priority -350; policy accept;
    ${forBoth(response)}
  }
`;
}
