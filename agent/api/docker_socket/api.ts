import type { RequestListener } from "node:http";
import { getRequestListener } from "@hono/node-server";
import { Mutex } from "async-mutex";
import { type Context, Hono, type MiddlewareHandler } from "hono";
import { sleep } from "../../../runtime/lib/async.ts";
import { cannot, reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import type { LogEvent } from "../../operations/logs/types.ts";
import { dockerId } from "../../spec/docker/docker_id.ts";
import type { Container } from "./containers.ts";
import { type ContainerWatch, eventMessage } from "./events.ts";
import { containerFilters, EVENT_FILTERS, NETWORK_FILTERS, parseFilters } from "./filters.ts";
import { streamResponse } from "./response_stream.ts";
import { logFrames, statsStream } from "./streams.ts";
import { detailsOf, networkOf, type Sample, summaryOf } from "./views.ts";

const API_VERSION = "1.44";
/** The release of Docker that introduced {@linkcode API_VERSION}. Some clients reject older releases. */
const DOCKER_VERSION = "25.0.0";
/**
 * Rate limit of the emulated Docker API: after each request, the client must wait this many times as long as
 * the request took.
 */
const PAUSE_FACTOR = 4;
/**
 * Minimum length of a pause between a client's requests, in milliseconds. Shorter pauses are added up until
 * they reach this length, because a timer cannot wait for so short a time.
 */
const MIN_PAUSE_MS = 20;
const STATUSES: Record<string, 400 | 403 | 404> = { invalid: 400, denied: 403, "not-found": 404 };

/** The part of a log that a client requests. Times are in milliseconds since the epoch. */
export interface LogQuery {
  follow: boolean;
  tail?: number;
  sinceMs?: number;
  untilMs?: number;
  signal: AbortSignal;
}

/** What the emulated Docker API needs in order to answer one client. */
export interface DockerApiOptions {
  watch: ContainerWatch;
  /**
   * Whether the client's application still has root's permission to use the Docker socket. Open streams end
   * when that permission is withdrawn.
   */
  isGranted(): boolean;
  /**
   * Called for each request to the read-only Docker API that is rejected because it would have changed
   * something.
   */
  onWrite(): void;
  readLogs(container: Container, query: LogQuery): AsyncIterable<LogEvent>;
  measure(workloadId: string | undefined, signal: AbortSignal): Promise<Sample>;
  node: { id: string; name: string; version: string; memoryBytes: number };
}

/** Returns the read-only subset of the Docker Engine API for one client. Every other request gets status 403. */
export function dockerApi(options: DockerApiOptions): Hono {
  const { watch, node } = options;
  const app = new Hono({ getPath: ({ url }) => new URL(url).pathname.replace(/^\/v1\.\d+(?=\/)/, "") });
  const all = () => [...watch.current().values()];
  const find = (c: Context) => findContainer(all(), c.req.param("id")!);
  const networks = () => [...new Set(all().flatMap(({ networks }) => Object.values(networks)))];

  app.use(limitTimeShare());
  app.use(async (c, next) => {
    c.header("Api-Version", API_VERSION);
    c.header("Ostype", "linux");
    if (!options.isGranted()) throw denied("its grant was withdrawn; run `hypercore up` as root to renew it");
    if (c.req.method === "GET" || c.req.method === "HEAD") return await next();
    options.onWrite();
    throw denied("Hypercore serves it read-only, so it cannot create, change or enter containers");
  });
  app.get("/_ping", (c) => c.text("OK"));
  app.get("/version", (c) => c.json(versionOf(node)));
  app.get("/info", (c) => c.json(infoOf(node, all())));
  app.get("/containers/json", (c) => {
    const filters = c.req.query("filters");
    const limit = Number(c.req.query("limit"));
    const isAll = isSet(c, "all") || limit > 0 || filters?.includes('"status":');
    const found = all().filter(({ state }) => isAll || state === "running" || state === "restarting")
      .filter(parseFilters(filters, containerFilters(watch.current()))).map(summaryOf).sort((a, b) =>
        b.Created - a.Created
      );
    return c.json(limit > 0 ? found.slice(0, limit) : found);
  });
  app.get("/containers/:id/json", (c) => c.json(detailsOf(find(c))));
  app.get("/containers/:id/logs", (c) => logs(c, { ...options, container: find(c) }));
  app.get("/containers/:id/stats", (c) => stats(c, { ...options, container: find(c) }));
  app.get("/events", (c) => events(c, options));
  app.get("/networks", (c) => {
    return c.json(networks().filter(parseFilters(c.req.query("filters"), NETWORK_FILTERS)).map(networkOf));
  });
  app.get("/networks/:id", (c) => {
    const id = c.req.param("id");
    const name = networks().find((each) => each === id || dockerId(each) === id);
    if (name === undefined) throw new RuntimeError("not-found", `network ${id} not found`);
    return c.json(networkOf(name));
  });
  // Serve this endpoint because Docker dashboards use it to look up the name of each container's image.
  app.get("/images/:id{.+}/json", (c) => {
    const id = c.req.param("id");
    const image = all().find(({ request }) => request.imageRef === id || request.imageDigest.endsWith(id))
      ?.request;
    if (image === undefined) throw new RuntimeError("not-found", `No such image: ${id}`);
    return c.json({ Id: image.imageDigest, RepoTags: [image.imageRef], RepoDigests: [], Config: {} });
  });
  app.notFound(() => {
    throw denied("Hypercore serves only containers, networks, logs, statistics and events");
  });
  app.onError((error, c) => {
    return c.json({ message: reasonOf(error) }, error instanceof RuntimeError && STATUSES[error.code] || 500);
  });
  return app;
}

/**
 * Adapts the API to a server of `node:http`. Ignores the header `Host`, as Docker does. Clients of a Unix
 * socket send values that Hono would reject as invalid in a URL, such as "v1.27" from rsyslog's `imdocker`.
 */
export function requestListener({ fetch }: Hono): RequestListener {
  const listener = getRequestListener(fetch, { overrideGlobalObjects: false });
  return (request, response) => {
    request.headers.host = "docker";
    return listener(request, response);
  };
}

/**
 * Returns a middleware that handles one request at a time, and pauses in proportion to the time that each
 * took. A client in a tight loop then cannot keep the agent busy. The bodies of streams do not count.
 */
function limitTimeShare(): MiddlewareHandler {
  const mutex = new Mutex();
  let owedMs = 0;
  return (c, next) =>
    mutex.runExclusive(async () => {
      if (c.req.raw.signal.aborted) return c.body(null, 408);
      if (owedMs >= MIN_PAUSE_MS) {
        await sleep(owedMs);
        owedMs = 0;
      }
      const beganMs = performance.now();
      await next();
      owedMs += PAUSE_FACTOR * (performance.now() - beganMs);
    });
}

function logs(c: Context, options: DockerApiOptions & { container: Container }): Response {
  const { container, watch, isGranted } = options;
  const tail = /^\d{1,9}$/.test(c.req.query("tail") ?? "") ? Number(c.req.query("tail")) : undefined;
  const follow = isSet(c, "follow") && container.state === "running";
  const query = { follow, tail, sinceMs: timeParameter(c, "since"), untilMs: timeParameter(c, "until") };
  const format = { hasTerminal: container.request.tty, hasTimestamps: isSet(c, "timestamps") };
  return streamResponse(c, {
    type: `application/vnd.docker.${format.hasTerminal ? "raw" : "multiplexed"}-stream`,
    watch,
    isGranted,
    isOver: () => follow && watch.current().get(container.id)?.state !== "running",
    async *read(signal) {
      if (!isSet(c, "stdout")) return;
      const events = options.readLogs(container, { ...query, signal });
      yield* logFrames(events, { ...format, name: container.logName });
    },
  });
}

function stats(c: Context, options: DockerApiOptions & { container: Container }): Response {
  const isStream = c.req.query("stream") === undefined || isSet(c, "stream");
  return streamResponse(c, {
    watch: options.watch,
    isGranted: options.isGranted,
    async *read(signal) {
      const find = () => options.watch.current().get(options.container.id);
      // If the client wants a single response, send the second sample, because computing the CPU load needs
      // two. With the parameter "one-shot", send the first sample at once.
      let isSkipped = !isStream && !isSet(c, "one-shot");
      for await (const each of statsStream({ find, measure: (id) => options.measure(id, signal), signal })) {
        if (!isSkipped) yield jsonLine(each);
        if (!isSkipped && !isStream) return;
        isSkipped = false;
      }
    },
  });
}

function events(c: Context, { watch, isGranted }: DockerApiOptions): Response {
  const matches = parseFilters(c.req.query("filters"), EVENT_FILTERS);
  const range = { sinceMs: timeParameter(c, "since"), untilMs: timeParameter(c, "until") };
  return streamResponse(c, {
    watch,
    isGranted,
    async *read(signal) {
      for await (const event of watch.follow({ ...range, signal })) {
        if (matches(event)) yield jsonLine(eventMessage(event));
      }
    },
  });
}

/**
 * Finds a container by name, id, unique id prefix or host name. A client uses its own host name to look up
 * its own container.
 */
function findContainer(containers: readonly Container[], text: string): Container {
  const candidates = [
    containers.filter(({ id }) => id === text),
    containers.filter(({ name }) => name === text),
    containers.filter(({ id }) => id.startsWith(text)),
    containers.filter(({ hostname }) => hostname === text),
  ];
  const found = candidates.find(({ length }) => length === 1);
  if (found === undefined) throw new RuntimeError("not-found", `No such container: ${text}`);
  return found[0];
}

function versionOf({ version }: DockerApiOptions["node"]) {
  return {
    Platform: { Name: `Hypercore ${version}` },
    Version: DOCKER_VERSION,
    ApiVersion: API_VERSION,
    MinAPIVersion: "1.24",
    Os: "linux",
    Arch: Deno.build.arch === "x86_64" ? "amd64" : "arm64",
  };
}

function infoOf({ id, name, version, memoryBytes }: DockerApiOptions["node"], all: readonly Container[]) {
  const running = all.filter(({ state }) => state === "running").length;
  return {
    ID: id,
    Name: name,
    ServerVersion: DOCKER_VERSION,
    OperatingSystem: `Hypercore ${version}`,
    OSType: "linux",
    Architecture: Deno.build.arch,
    NCPU: navigator.hardwareConcurrency,
    MemTotal: memoryBytes,
    Containers: all.length,
    ContainersRunning: running,
    ContainersPaused: 0,
    ContainersStopped: all.length - running,
    LoggingDriver: "json-file",
    Swarm: { LocalNodeState: "inactive" },
  };
}

/** Reads a boolean query parameter by Docker's rules. */
function isSet(c: Context, name: string): boolean {
  return !["", "0", "no", "false", "none"].includes(c.req.query(name)?.toLowerCase() ?? "");
}

/** Reads a query parameter in seconds since the epoch, or in RFC 3339, and returns milliseconds. */
function timeParameter(c: Context, name: string): number | undefined {
  const text = c.req.query(name) || "0";
  const ms = /^-?\d{1,12}(\.\d+)?$/.test(text) ? Math.ceil(Number(text) * 1000) : Date.parse(text);
  if (Number.isNaN(ms)) throw cannot(`read "${name}"`, "invalid", "it is not a time");
  return ms > 0 ? ms : undefined;
}

function jsonLine(value: unknown): Uint8Array {
  return new TextEncoder().encode(`${JSON.stringify(value)}\n`);
}

function denied(reason: string): RuntimeError {
  return cannot("use Docker's socket", "denied", reason);
}
