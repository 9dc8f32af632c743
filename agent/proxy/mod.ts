export { fingerprintOf, HOP_ALPN } from "./hop/protocol.ts";
export { openProxy } from "./supervisor.ts";
export { AccessLogFile } from "./telemetry/access_log_file.ts";
export { parseNetwork } from "./routing/forwarded.ts";
export { DEFAULT_LIMITS, HTTPS_PORT, PLAIN_HTTP_PORT, type ProxyLimits } from "./limits.ts";
export type * from "./types.ts";
export { percentileMs, type WorkloadRequests } from "./workload_requests.ts";
