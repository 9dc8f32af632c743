/** E2B's REST calls, which create, describe and end sandboxes. agent/sandboxes/calls/ does the work. */

import {
  LifeSchema,
  type NewSandbox,
  NewSandboxSchema,
  PauseSchema,
} from "../../../proto/gen/e2b/rest_pb.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import type { ClusterSandboxes, Details, OpenSandbox, SandboxCall } from "../../sandboxes/calls/mod.ts";
import { parseEgress } from "../../sandboxes/egress/lists.ts";
import type { ClaimSettings } from "../../sandboxes/pools/claim_files.ts";
import { DEFAULT_LIFE_MS, MAX_LIFE_MS } from "../../scheduling/pools/pool_request.ts";
import { HttpError } from "../http/http_error.ts";
import { type AppContext, readRequest } from "../http/route.ts";
import type { AccessTokens } from "./access_tokens.ts";
import { ENVD_VERSION } from "./envd/mod.ts";
import { fromE2bId, toE2bId } from "./ids.ts";
import { withoutLacks } from "./lacks.ts";
import { Listing, MAX_PAGE_SIZE } from "./listing.ts";

const EVERYWHERE = "0.0.0.0/0";
/** Without a domain, an SDK would send a sandbox's id and traffic token to E2B's own hosts. */
const NO_DOMAIN = "e2b-hosts-is-off.invalid";
/** The end of a paused sandbox. It has no deadline, but the SDKs require one, and Python's dates end in this year. */
const NEVER_MS = Date.UTC(9999, 0);
const BODY = { mayBeEmpty: true, prepare: withoutLacks };

export interface LifecycleOptions {
  sandboxes: Pick<ClusterSandboxes, "pool" | "claim" | "list" | "open">;
  access: AccessTokens;
  /** Returns the domain under which sandboxes have host names; undefined while they have none. */
  domain(): string | undefined;
}

type Call = SandboxCall & LifecycleOptions;
type Handler = (c: AppContext, call: Call) => Promise<Response>;

/** The calls by method and path. Each path also works after `/v2`. */
export const LIFECYCLE: Readonly<Record<string, Handler>> = {
  "POST /sandboxes": create,
  "GET /sandboxes": list,
  "GET /sandboxes/:id": get,
  "DELETE /sandboxes/:id": kill,
  "POST /sandboxes/:id/connect": connect,
  "POST /sandboxes/:id/pause": pause,
  "POST /sandboxes/:id/timeout": setLife,
  "GET /sandboxes/:id/metrics": metrics,
};

async function create(c: AppContext, call: Call): Promise<Response> {
  const { sandboxes, client, signal } = call;
  if (c.req.header("idempotency-key") !== undefined) {
    throw new HttpError(
      400,
      'Cannot create a sandbox: leave out "Idempotency-Key", because Hypercore lacks it',
    );
  }
  const request = await readRequest(c, NewSandboxSchema, BODY);
  const lifeMs = lifeOf(request);
  const pool = sandboxes.pool(request.templateId, client);
  c.set("object", pool);
  const settings = settingsOf(request, lifeMs);
  const id = await sandboxes.claim({ client, signal, pool, lifeMs, settings });
  return c.json(credentials({ id, pool, settings }, call), 201);
}

async function list(c: AppContext, call: Call): Promise<Response> {
  const hasPages = c.req.path.startsWith("/v2/");
  const listing = new Listing({ ...!hasPages && { state: ["running"] }, ...c.req.queries() });
  const { sandboxes, missingNodes } = await call.sandboxes.list(call, listing.metadata);
  // The response has no way to say that it is incomplete.
  if (missingNodes.length > 0) {
    const reason = `node "${missingNodes[0]}" may have some of them, and does not respond`;
    const remedy = "try again when that node is back, or is no longer a member of the cluster";
    throw new HttpError(503, `Cannot list the sandboxes: ${reason}; ${remedy}`);
  }
  const { sandboxes: page, nextToken } = listing.page(sandboxes);
  if (nextToken !== undefined && !hasPages) {
    throw new HttpError(400, `Cannot list over ${MAX_PAGE_SIZE} sandboxes at once: use /v2/sandboxes`);
  }
  const described = await Promise.all(page.map(async ({ id }) => {
    try {
      return [describe(await (await call.sandboxes.open(id, call)).get(), call)];
    } catch (error) {
      if (error instanceof RuntimeError && error.code === "not-found") return [];
      throw error;
    }
  }));
  return c.json(described.flat(), 200, nextToken === undefined ? {} : { "x-next-token": nextToken });
}

async function get(c: AppContext, call: Call): Promise<Response> {
  return c.json(describe(await (await open(c, call)).get(), call));
}

async function kill(c: AppContext, call: Call): Promise<Response> {
  await (await open(c, call)).delete();
  return c.body(null, 204);
}

async function connect(c: AppContext, call: Call): Promise<Response> {
  const lifeMs = lifeOf(await readRequest(c, LifeSchema, BODY));
  const opened = await open(c, call);
  const wasPaused = await opened.resume(lifeMs);
  const { sandbox, settings } = await opened.get();
  return c.json(credentials({ ...sandbox, settings }, call), wasPaused ? 201 : 200);
}

async function pause(c: AppContext, call: Call): Promise<Response> {
  await readRequest(c, PauseSchema, BODY);
  if (await (await open(c, call)).pause()) return c.body(null, 204);
  throw new HttpError(409, "Cannot pause the sandbox: it is paused already");
}

async function setLife(c: AppContext, call: Call): Promise<Response> {
  const request = await readRequest(c, LifeSchema, BODY);
  if (request.timeout === undefined) throw new HttpError(400, 'Cannot set the timeout: "timeout" is missing');
  await (await open(c, call)).setLife(lifeOf(request));
  return c.body(null, 204);
}

/** No history is kept, so the response has the present sample, if it lies in the period. */
async function metrics(c: AppContext, call: Call): Promise<Response> {
  const [start = 0, end = Infinity] = ["start", "end"].map((name) => {
    const text = c.req.query(name);
    if (text === undefined || /^\d+$/.test(text)) return text === undefined ? text : Number(text);
    throw new HttpError(400, `Cannot read the metrics: "${name}" must be a number of seconds since 1970`);
  });
  const sandbox = await open(c, call);
  const [sample, { milliCpus, memoryBytes }] = await Promise.all([sandbox.measure(), sandbox.get()]);
  const timestampUnix = Math.floor((sample?.atMs ?? 0) / 1_000);
  if (sample === undefined || timestampUnix < start || timestampUnix > end) return c.json([]);
  return c.json([{
    timestamp: new Date(sample.atMs),
    timestampUnix,
    cpuCount: Math.ceil(milliCpus / 1_000),
    cpuUsedPct: Math.min(100 * sample.usedMilliCpus / milliCpus, 100),
    memUsed: sample.memoryBytes,
    memTotal: memoryBytes,
    memCache: sample.cachedBytes,
    diskUsed: sample.diskUsedBytes,
    diskTotal: sample.diskTotalBytes,
  }]);
}

async function open(c: AppContext, call: Call): Promise<OpenSandbox> {
  const sandbox = await call.sandboxes.open(fromE2bId(c.req.param("id") ?? ""), call);
  c.set("object", sandbox.pool);
  return sandbox;
}

/** Returns the life in milliseconds that a request asks for. A timeout of 0 lets the sandbox expire at once. */
function lifeOf({ timeout }: { timeout?: number }): number {
  const lifeMs = timeout === undefined ? DEFAULT_LIFE_MS : Math.max(timeout * 1_000, 1);
  if (lifeMs <= MAX_LIFE_MS) return lifeMs;
  throw new HttpError(400, `Cannot accept "timeout": it must be at most ${MAX_LIFE_MS / 1_000} seconds`);
}

function settingsOf(request: NewSandbox, lifeMs: number): ClaimSettings {
  const { metadata, envVars: env, autoPause, autoResume, allowInternetAccess, network } = request;
  const { allowOut: allow = [], denyOut = [], allowPublicTraffic } = network ?? {};
  const deny = allowInternetAccess === false ? [...new Set([...denyOut, EVERYWHERE])] : denyOut;
  const trafficToken = allowPublicTraffic === false ? crypto.getRandomValues(new Uint8Array(32)).toHex() : "";
  return {
    metadata,
    env,
    e2b: { trafficToken, autoPause, autoResume: autoResume?.enabled ?? false, lifeMs },
    egress: parseEgress({ allow, deny }, { allow: "network.allowOut", deny: "network.denyOut" }),
  };
}

function identify({ id, pool }: { id: string; pool: string }, { domain }: LifecycleOptions): object {
  // `clientID` has no meaning any more, but the Python SDK requires it.
  const fixed = { clientID: "hypercore", envdVersion: ENVD_VERSION };
  return { sandboxID: toE2bId(id), templateID: pool, alias: pool, domain: domain() ?? NO_DOMAIN, ...fixed };
}

/** Returns what an SDK needs to enter a sandbox. */
function credentials(
  { id, pool, settings }: { id: string; pool: string; settings: ClaimSettings },
  call: Call,
): object {
  return {
    ...identify({ id, pool }, call),
    envdAccessToken: call.access.tokensOf(call.client.name)(id),
    trafficAccessToken: settings.e2b?.trafficToken || undefined,
  };
}

function describe(details: Details, options: LifecycleOptions): object {
  const { sandbox, settings: { metadata, e2b, egress }, expiresAtMs } = details;
  return {
    ...identify(sandbox, options),
    state: sandbox.isPaused ? "paused" : "running",
    startedAt: new Date(sandbox.claimedAtMs),
    endAt: new Date(expiresAtMs || NEVER_MS),
    cpuCount: Math.ceil(details.milliCpus / 1_000),
    memoryMB: Math.round(details.memoryBytes / 2 ** 20),
    diskSizeMB: Math.round(details.diskBytes / 2 ** 20),
    metadata,
    lifecycle: { onTimeout: e2b?.autoPause ? "pause" : "kill", autoResume: e2b?.autoResume ?? false },
    network: { allowPublicTraffic: !e2b?.trafficToken, allowOut: egress?.allow, denyOut: egress?.deny },
    pausedRetentionSeconds: null,
    expiresAt: null,
  };
}
