/** The limits of the traffic that a node serves for workloads, and of reading their logs. */

import { MAX_LINE_LENGTH } from "../../agent/api/dashboard/pages/log_lines.ts";
import { MAX_ANSWER_ADDRESSES, MAX_RECENT_LOOKUPS } from "../../agent/network/discovery/domain_lookups.ts";
import { MAX_CONTAINER_DNS_CONNECTIONS, MAX_CONTAINER_QUERIES } from "../../agent/proxy/dns/dns_server.ts";
import { MAX_QUERY_RATE } from "../../agent/proxy/dns/query_pacer.ts";
import { DEFAULT_LIMITS } from "../../agent/proxy/limits.ts";
import { MAX_UDP_CLIENTS } from "../../agent/proxy/relay/udp_ports.ts";
import { MAX_KEPT_REQUESTS } from "../../agent/proxy/telemetry/request_log.ts";
import { MAX_ENTRY_CHARS } from "../../agent/proxy/telemetry/request_tally.ts";
import { MAX_LISTED_REQUESTS, MAX_NODE_REQUESTS } from "../../agent/operations/logs/requests.ts";
import { MAX_LOG_NAMES } from "../../agent/operations/logs/selection.ts";
import { MAX_SEARCH_LENGTH } from "../../runtime/lib/wording/log_text.ts";
import { MAX_OPENED_ADDRESSES } from "../../runtime/network/egress/opened_addresses.ts";
import { MAX_QUERY_PACKETS } from "../../runtime/network/egress/packet_rates.ts";
import type { Limit } from "./limit.ts";

export const PROXY_LIMITS: Limit[] = [
  {
    what: "a URL, with its method and HTTP version",
    value: DEFAULT_LIMITS.maxRequestLineBytes,
    unit: "bytes",
  },
  {
    what: "a request's URL and headers, and a response's headers",
    value: DEFAULT_LIMITS.maxHeadBytes,
    unit: "bytes",
  },
  { what: "headers of a request, and of a response", value: DEFAULT_LIMITS.maxHeaders },
  { what: "clients of a relayed UDP socket", value: MAX_UDP_CLIENTS },
];

export const DNS_LIMITS: Limit[] = [
  { what: "queries of a workload per second", value: MAX_QUERY_RATE },
  { what: "packets of a workload per second", value: MAX_QUERY_PACKETS.perSecond },
  { what: "open queries of a workload, and as many forwarded ones", value: MAX_CONTAINER_QUERIES },
  { what: "TCP connections of a workload", value: MAX_CONTAINER_DNS_CONNECTIONS },
  {
    what: "different names in five seconds, for a workload that is restricted to domains",
    value: MAX_RECENT_LOOKUPS,
  },
  { what: "addresses in an answer to such a workload", value: MAX_ANSWER_ADDRESSES },
  { what: "addresses that its domains have opened, counted once for each name", value: MAX_OPENED_ADDRESSES },
];

export const LOG_LIMITS: Limit[] = [
  { what: "names whose logs are read together", value: MAX_LOG_NAMES },
  { what: "characters of a search", value: MAX_SEARCH_LENGTH },
  { what: "characters of a line in the dashboard", value: MAX_LINE_LENGTH },
  { what: "failed requests of an application on a node, and likewise slow ones", value: MAX_KEPT_REQUESTS },
  { what: "failed and slow requests of all applications on a node", value: MAX_NODE_REQUESTS },
  { what: "such requests in one listing", value: MAX_LISTED_REQUESTS },
  { what: "characters of such a request's path, host or id", value: MAX_ENTRY_CHARS },
];
