/** The parts of E2B that Hypercore does not have. A client that asks for one gets an error that names it. */

import { isObject } from "../../../runtime/lib/json.ts";

const POOLS = 'builds of templates; an administrator creates a pool with "hypercore spawn IMAGE --pool N"';
const SIZES = "sizes for each sandbox; its pool decides them";
const PAUSES = "pauses that drop the memory";

/** By the first segment of a path that is a key here. */
const CALLS: Readonly<Record<string, string>> = {
  templates: POOLS,
  snapshots: "snapshots",
  fork: "forks",
  volumes: "E2B's volumes",
  secrets: "E2B's secrets; use the variables of a claim",
  logs: 'logs in this API; use "hypercore logs"',
  network: "changes of a sandbox's network; choose it when you create the sandbox",
  "paused-retention": "a time limit for paused sandboxes",
};

/** By the field's path in the body. A field passes if it is empty, or has the value that asks for what we do anyway. */
const FIELDS: Readonly<Record<string, [lack: string, accepted?: boolean]>> = {
  cpuCount: [SIZES],
  memoryMB: [SIZES],
  memory: [PAUSES, true],
  autoPauseMemory: [PAUSES, true],
  requireHealthyGuest: ["a check of the sandbox before a pause", false],
  pausedRetentionSeconds: [CALLS["paused-retention"]],
  mcp: ["E2B's MCP gateway"],
  iam: ["E2B's workload identities"],
  volumeMounts: [CALLS.volumes],
  "network.rules": ["rules that change outgoing requests"],
  "network.egressProxy": ["proxies for outgoing connections"],
  "network.dnsServers": ["a choice of name servers"],
  "network.maskRequestHost": ["previews with another Host header"],
  "network.httpsPorts": ["previews of ports that speak TLS"],
  "network.exposeLocalhostPorts": ["previews that leave out the sandbox's loopback", true],
};

/** Returns the reason for the error of an unknown call. */
export function lackOfCall(path: string): string {
  const key = path.split("/").find((segment) => Object.hasOwn(CALLS, segment));
  return `Hypercore lacks ${key === undefined ? "this call of E2B" : CALLS[key]}`;
}

/** Returns a request's JSON without the fields that we lack. Throws an Error if one of them asks for something. */
export function withoutLacks(json: unknown, prefix = ""): unknown {
  if (!isObject(json)) return json;
  return Object.fromEntries(
    Object.entries(json).flatMap(([key, value]) => {
      const path = prefix + key;
      if (!Object.hasOwn(FIELDS, path)) {
        return [[key, path === "network" ? withoutLacks(value, "network.") : value]];
      }
      const [lack, accepted] = FIELDS[path];
      const isEmpty = typeof value === "object" && Object.keys(value ?? {}).length === 0;
      if (isEmpty || value === accepted) return [];
      throw new Error(`leave out "${path}", because Hypercore lacks ${lack}`);
    }),
  );
}
