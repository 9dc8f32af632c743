/**
 * Workloads query the name server on port 53 of their gateway, but the server's sockets use another port. A
 * socket on port 53 would keep every other program from listening on that port at all addresses, as Docker
 * does for Pi-hole.
 *
 * @module
 */

import { NAME_SERVER_PORT } from "../../lib/hosts.ts";

/**
 * Returns the nft chains that redirect port 53 of the gateway to {@linkcode NAME_SERVER_PORT}. They rewrite
 * queries after all firewalls, and responses before connection tracking. So the machine's own firewall sees
 * only port 53, which NAT would not achieve.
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
