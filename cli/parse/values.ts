import type { PublishedPort } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { domainToASCII } from "node:url";
import { parseDomain } from "../../agent/spec/domain.ts";
import {
  MAX_GRACE_MS,
  MAX_HEALTH_MS,
  MAX_PROXY_TIMEOUT_MS,
  MAX_SLEEP_AFTER_MS,
  MAX_TTL_SECONDS,
  MIN_HEALTH_MS,
  MIN_PROXY_TIMEOUT_MS,
  MIN_SLEEP_AFTER_MS,
} from "../../agent/spec/limits.ts";
import { parseServiceName } from "../../agent/spec/replica_name.ts";
import { ipv4Number, isIpv4, networkSize } from "../../runtime/lib/ipv4.ts";
import { UsageError } from "../exit.ts";
import { printable } from "../output/mod.ts";
import { parseDuration } from "./duration.ts";
import { parsePort, parsePortRange } from "./host_port.ts";

const MEBIBYTE = 1_048_576;
/** Maximum number of CPUs in a request. */
export const MAX_CPUS = 4_096;
/** Maximum memory of a workload, in MiB (64 TiB). */
export const MAX_MEMORY_MIB = 67_108_864;
/** Maximum length of an environment entry, in UTF-16 code units. */
export const MAX_ENV_LENGTH = 131_072;
/** Maximum number of ports per workload. */
export const MAX_PORTS = 64;

/** Container port to which a host port is forwarded. */
export interface PortTarget {
  containerPort: number;
  /** Whether the workload speaks HTTP/2 without TLS (h2c) on this port. */
  isHttp2: boolean;
}

/**
 * Parses a value of `--ports`, a list separated by commas. `443:8080` forwards host port 443 to container port 8080, and `8080` is
 * short for `8080:8080`. The suffix `/h2c` selects HTTP/2 without TLS.
 *
 * Returns a copy of `into` with the parsed ports added. The keys are host ports.
 */
export function parsePorts(
  text: string,
  into: ReadonlyMap<number, PortTarget> = new Map(),
): Map<number, PortTarget> {
  const ports = new Map(into);
  for (const entry of text.split(",")) {
    const [pair, protocol, ...rest] = entry.trim().split("/");
    if (rest.length > 0 || (protocol !== undefined && protocol !== "h2c")) {
      throw new Error(`"${entry}" is neither HOST:CONTAINER nor HOST:CONTAINER/h2c`);
    }
    const [host, container, ...more] = pair.split(":");
    if (more.length > 0 || container === "") throw new Error(`"${pair}" is not HOST:CONTAINER`);
    const hostPort = parsePort(host);
    if (ports.has(hostPort)) throw new Error(`host port ${hostPort} is listed twice`);
    const containerPort = container === undefined ? hostPort : parsePort(container);
    ports.set(hostPort, { containerPort, isHttp2: protocol === "h2c" });
  }
  if (ports.size > MAX_PORTS) throw new Error(`more than ${MAX_PORTS} ports`);
  return ports;
}

/** Parses a value of `--publish`: `[[ADDRESS:]HOST:]PORT[/tcp|/udp|/proxy]`, where both ports may be ranges. */
export function parsePublished(text: string): Omit<PublishedPort, "$typeName"> {
  const match = /^(?:(?:(?:\[([^\]]+)\]|(\d+\.[\d.]+)):)?([^:/]*):)?([^:/]*)(?:\/(tcp|udp|proxy))?$/i.exec(
    text,
  );
  if (match === null) {
    throw new Error(`"${text}" is not [ADDRESS:]HOST:PORT, optionally with /tcp, /udp or /proxy`);
  }
  const [, ipv6, ipv4, host, container, suffix] = match;
  const kind = suffix?.toLowerCase();
  const hostAddress = ipv4 ?? ipv6 ?? "";
  const [from, to] = [host ?? container, container].map(parsePortRange);
  if (from.count !== to.count) throw new Error("the two ranges have different lengths");
  return {
    hostAddress,
    hostPort: from.first,
    port: to.first,
    count: to.count > 1 ? to.count : 0,
    protocol: kind === "udp" ? "udp" : "tcp",
    proxyProtocol: kind === "proxy",
  };
}

/** Parses a number of CPUs, such as `2` or `0.5`. Returns milli-CPUs. */
export function parseMilliCpus(text: string): number {
  const cpus = /^[0-9]{1,5}(\.[0-9]{1,3})?$/.test(text) ? Number(text) : NaN;
  if (!(cpus > 0 && cpus <= MAX_CPUS)) throw new Error(`"${text}" is not a CPU count (0.001 to ${MAX_CPUS})`);
  return Math.round(cpus * 1000);
}

/** Parses a memory size, such as `512` (MiB), `512m`, `512Mi`, `2g` or `1.5GiB`. Returns MiB. */
export function parseMemoryMib(text: string): number {
  const match = /^([0-9]{1,9}(?:\.[0-9]{1,3})?) ?([kmgt]?)(i?b|(?<=[kmgt])i)?$/i.exec(text.trim());
  const factor = match === null
    ? NaN
    : { "": 1, k: 1 / 1024, m: 1, g: 1024, t: MEBIBYTE }[match[2].toLowerCase()]!;
  const mebibytes = match === null ? NaN : Number(match[1]) * factor;
  if (!(Number.isInteger(mebibytes) && mebibytes >= 1 && mebibytes <= MAX_MEMORY_MIB)) {
    throw new Error(
      `"${text}" is not a memory size (whole MiB from 1 to ${MAX_MEMORY_MIB}, or with unit: 512m, 2g)`,
    );
  }
  return mebibytes;
}

/**
 * Validates an environment variable, `KEY=value` or `KEY`. Errors contain the key, but not the value, which may be
 * secret.
 */
export function parseEnvEntry(text: string): string {
  const key = text.split("=", 1)[0];
  if (!/^[^\s=\0]+( +[^\s=\0]+)*$/.test(key) || (key === text && key.includes(" "))) {
    throw new Error(`"${printable(key)}" is not the name of an environment variable`);
  }
  if (text.includes("\0")) throw new Error(`the value of ${key} contains a NUL`);
  if (text.length > MAX_ENV_LENGTH) throw new Error(`the value of ${key} is longer than ${MAX_ENV_LENGTH}`);
  return text;
}

/** Validates an IPv4 network for workloads, such as `192.168.127.0/24` (/8 to /29). */
export function parseSubnet(text: string): string {
  const [address, bits, ...more] = text.split("/");
  const prefix = /^[0-9]{1,2}$/.test(bits ?? "") ? Number(bits) : NaN;
  if (more.length > 0 || !isIpv4(address) || !(prefix >= 8 && prefix <= 29)) {
    throw new Error(`"${text}" is not an IPv4 network (a.b.c.d/8 to /29)`);
  }
  if (ipv4Number(address) % networkSize(prefix) !== 0) {
    throw new Error(`"${text}" has bits set beyond its prefix`);
  }
  return text;
}

/** Parses a number such as `0.25` within a range, with up to six decimals. */
export function parseDecimal(text: string, min: number, max: number): number {
  const value = /^[0-9]{1,9}(\.[0-9]{1,6})?$/.test(text) ? Number(text) : NaN;
  if (!(value >= min && value <= max)) throw new Error(`"${text}" is not a number from ${min} to ${max}`);
  return value;
}

export function parseInteger(text: string, min: number, max: number): number {
  const value = /^[0-9]{1,15}$/.test(text) ? Number(text) : NaN;
  if (!(value >= min && value <= max)) {
    throw new Error(`"${text}" is not a whole number from ${min} to ${max}`);
  }
  return value;
}

/** Parses a size, such as `10485760`, `10m`, `10Mi` or `1.5GiB`. Returns bytes. */
export function parseBytes(text: string): number {
  const match = /^([0-9]{1,15}(?:\.[0-9]{1,3})?) ?([kmgt]?)(i?b|(?<=[kmgt])i)?$/i.exec(text.trim());
  const power = match === null ? NaN : ["", "k", "m", "g", "t"].indexOf(match[2].toLowerCase());
  const bytes = match === null ? NaN : Math.floor(Number(match[1]) * 1024 ** power);
  if (!Number.isSafeInteger(bytes) || bytes < 1) {
    throw new Error(`"${text}" is not a size in bytes (10485760, 10m, 1g)`);
  }
  return bytes;
}

/** Validates a restart policy in Docker's notation. */
export function parseRestart(text: string): string {
  if (!/^(no|on-failure(:[1-9][0-9]{0,6})?|always|unless-stopped)$/.test(text)) {
    throw new Error(
      `"${printable(text)}" is not one of no, on-failure, on-failure:N, always, unless-stopped`,
    );
  }
  return text;
}

export function parseIpv4Address(text: string): string {
  if (!isIpv4(text)) throw new Error(`"${printable(text)}" is not an IPv4 address`);
  return text;
}

/** Parses a timeout for the workload proxy. Returns milliseconds. */
export function parseProxyTimeout(text: string): number {
  return parseDuration(text, { minMs: MIN_PROXY_TIMEOUT_MS, maxMs: MAX_PROXY_TIMEOUT_MS });
}

/** Parses the idle timeout after which a workload is put to sleep. Returns milliseconds. */
export function parseSleepAfter(text: string): number {
  return parseDuration(text, { minMs: MIN_SLEEP_AFTER_MS, maxMs: MAX_SLEEP_AFTER_MS });
}

/** Parses a time to live. Returns seconds, rounded up. */
export function parseTtl(text: string): number {
  return Math.ceil(parseDuration(text, { minMs: 1000, maxMs: MAX_TTL_SECONDS * 1000 }) / 1000);
}

/** Parses a duration for a health check. Returns milliseconds. */
export function parseHealthTime(text: string): number {
  return parseDuration(text, { minMs: MIN_HEALTH_MS, maxMs: MAX_HEALTH_MS });
}

/** Parses the grace period of a stop. Returns milliseconds. As in Docker, a number without a unit means seconds. */
export function parseStopTimeout(text: string): number {
  const duration = /^[0-9]+$/.test(text) ? `${text}s` : text;
  return parseDuration(duration, { minMs: 0, maxMs: MAX_GRACE_MS });
}

/** Validates a domain name, and converts internationalized names to Punycode (RFC 5891), as the agent expects. */
export function parseDomainName(text: string): string {
  try {
    return parseDomain(domainToASCII(text) || text);
  } catch (error) {
    throw new Error(`"${printable(text)}": ${(error as Error).message}`, { cause: error });
  }
}

/** Validates the name of a private network. */
export function parseNetworkName(text: string): string {
  if (/^[a-z0-9]([a-z0-9_-]{0,61}[a-z0-9])?$/.test(text)) return text;
  throw new Error(`"${printable(text)}" is not a valid name; use 1 to 63 of a-z, 0-9, - and _`);
}

/** Validates a workload's id or name, or `APP/SERVICE[.N]`. Rejects paths, flags and control characters. */
export function parseWorkloadId(text: string): string {
  if (parseServiceName(text) !== undefined && !text.includes("..")) return text;
  if (!/^[a-zA-Z0-9][a-zA-Z0-9_.-]{0,127}$/.test(text) || text.includes("..")) {
    throw new Error(`"${printable(text)}" is not a workload's id or name`);
  }
  return text;
}

/** Validates a workload's name, which must be a DNS label because it is part of the workload's URL. */
export function parseName(text: string): string {
  if (!/^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$/.test(text)) {
    throw new Error(
      `"${printable(text)}" is not a name (1 to 63 of a-z, 0-9 and -, with no - at either end)`,
    );
  }
  return text;
}

/**
 * Validates the characters of an image reference: it must not be empty, and must not contain spaces or control characters. The
 * agent validates its syntax.
 */
export function parseImageRef(text: string): string {
  if (!/^[\x21-\x7e]{1,512}$/.test(text) || text.startsWith("-")) {
    throw new Error(`"${printable(text)}" is not an image reference`);
  }
  return text;
}

/** Parses `KEY=value` with a non-empty key. */
export function parsePair(text: string): [string, string] {
  const equals = text.indexOf("=");
  if (equals < 1) throw new Error(`"${printable(text)}" is not KEY=value`);
  return [text.slice(0, equals), text.slice(equals + 1)];
}

/** Maximum number of replicas of a service. */
const MAX_REPLICAS = 1_000;

/** A service and its desired number of replicas. */
export interface ServiceScale {
  application: string;
  service: string;
  replicas: number;
}

/** Parses `APP/SERVICE=N`. */
export function parseServiceScale(text: string): ServiceScale {
  const equals = text.lastIndexOf("=");
  const name = parseServiceName(text.slice(0, Math.max(equals, 0)));
  if (name === undefined || name.slot !== undefined) {
    throw new Error(`"${printable(text)}" is not APP/SERVICE=N`);
  }
  const { application, service } = name;
  return { application, service, replicas: parseInteger(text.slice(equals + 1), 0, MAX_REPLICAS) };
}

/** Returns the name that a service has in the cluster, a DNS label, from its key in a Compose file. */
export function serviceNameOf(key: string): string {
  return key.toLowerCase().replace(/[._]+/g, "-");
}

/** Reports whether a text has the form of a workload's id, which no name can have. */
export function isWorkloadId(text: string): boolean {
  return /^[0-9a-f]{12}$/.test(text);
}

/**
 * Returns the result of `read`, which reads or parses the user's input. Rethrows its error as a {@linkcode UsageError}, whose
 * message begins with `prefix` if there is one.
 */
export function orUsageError<T>(read: () => T, prefix?: string): T {
  try {
    return read();
  } catch (cause) {
    const { message } = cause as Error;
    throw new UsageError(prefix === undefined ? message : `${prefix}: ${message}`, { cause });
  }
}
