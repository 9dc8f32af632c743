import type { PortTarget } from "../../parse/values.ts";

/** Protocols other than HTTP, by their default port. */
const OTHER_PROTOCOLS: ReadonlyMap<number, string> = new Map([
  [21, "FTP"],
  [22, "SSH"],
  [25, "SMTP"],
  [53, "DNS"],
  [1433, "SQL Server"],
  [1521, "Oracle"],
  [1883, "MQTT"],
  [3306, "MySQL"],
  [4222, "NATS"],
  [5432, "PostgreSQL"],
  [5672, "AMQP"],
  [6379, "Redis"],
  [9042, "Cassandra"],
  [9092, "Kafka"],
  [11211, "Memcached"],
  [27017, "MongoDB"],
]);

/**
 * Returns a warning for each entry of `--ports` whose container port usually serves a protocol other than HTTP. Such ports need
 * `--publish`.
 */
export function otherProtocolWarnings(ports: ReadonlyMap<number, PortTarget>): string[] {
  return [...ports].flatMap(([hostPort, { containerPort }]) => {
    const protocol = OTHER_PROTOCOLS.get(containerPort);
    if (protocol === undefined) return [];
    const pair = `${hostPort}:${containerPort}`;
    return `--ports ${pair} serves HTTP only; ${protocol} clients need --publish ${pair}`;
  });
}
