/** The API for sandboxes of the upstream Go project, under /v1. agent/sandboxes/calls/ does the work. */

import {
  CreateVmGroupRequestSchema,
  type CreateVmRequest,
  CreateVmRequestSchema,
  CreateVmResponseSchema,
  VmCommandResultSchema,
  VmCommandSchema,
  VmListSchema,
} from "../../../proto/gen/hypercore/v1/sandbox_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { AccessRule } from "../../rpc/access.ts";
import { ANYONE } from "../../rpc/principal.ts";
import type { ClaimCall, ClusterSandboxes, OpenSandbox, SandboxCall } from "../../sandboxes/calls/mod.ts";
import { MAX_LIFE_MS } from "../../scheduling/pools/pool_request.ts";
import { ACCESS_LOST } from "../guard.ts";
import { JSON_LINES } from "../plain_streams.ts";
import type { CommandOutputs } from "./command_outputs.ts";
import { streamedBody, upload, withStatus } from "./files.ts";
import { HttpError } from "./http_error.ts";
import type { Operation, QueryParameter } from "./openapi.ts";
import { type AppContext, PATH, readRequest, type Route } from "./route.ts";
import { sendFile } from "./sandbox_files.ts";

/** Maximum number of sandboxes in a group. A larger `count` is rejected with 400. */
export const MAX_GROUP_SIZE = 100;

export interface V1Options {
  sandboxes: Pick<ClusterSandboxes, "pool" | "claim" | "claimGroup" | "list" | "open">;
  outputs: CommandOutputs;
}

type Handler = (c: AppContext, call: SandboxCall, options: V1Options) => Promise<Response>;

/**
 * The list needs the role `operate` too, because the ids are secrets. An audit entry names the pool and not the
 * sandbox, so that the calls for thousands of sandboxes share a few entries.
 */
export const SANDBOX_CALL: AccessRule = {
  role: "operate",
  scope: "request",
  recorded: { fields: [], isSlow: true },
};
export const SANDBOX_STEP: AccessRule = { ...SANDBOX_CALL, entersWorkload: true, isStep: true };
const ID: QueryParameter = {
  in: "path",
  name: "id",
  description: "Id of the sandbox",
  example: "ca6ea88a-d26c-51f0-93b7-0e4d7a2c86b1",
  required: true,
  schema: { type: "string" },
};
const STREAM: QueryParameter = {
  name: "stream",
  description: "With 1, the response has one line of JSON for each part of the standard output",
  example: 1,
  required: false,
  schema: { type: "integer", enum: [0, 1] },
};

export const V1_ROUTES: readonly (readonly [path: string, Route<V1Options>])[] = [
  route("POST /v1/vms", create, {
    summary: "Claim a sandbox",
    access: SANDBOX_CALL,
    request: { schema: CreateVmRequestSchema, example: { restore_pool: "acme-base" } },
    response: { bare: CreateVmResponseSchema, status: 201 },
  }),
  route("POST /v1/groups", createGroup, {
    summary: "Claim several sandboxes, all or none",
    access: SANDBOX_CALL,
    request: { schema: CreateVmGroupRequestSchema, example: { count: 3, restore_pool: "acme-base" } },
    response: { bare: VmListSchema, status: 201 },
  }),
  route("GET /v1/vms", list, {
    summary: "List the sandboxes",
    access: SANDBOX_CALL,
    response: { bare: VmListSchema, status: 200 },
  }),
  route("DELETE /v1/vms/{id}", remove, {
    summary: "Delete a sandbox",
    access: SANDBOX_CALL,
    query: [ID],
    response: "none",
  }),
  route("POST /v1/vms/{id}/exec", exec, {
    summary: "Run a command in a sandbox",
    access: SANDBOX_STEP,
    query: [ID, STREAM],
    request: { schema: VmCommandSchema, example: { argv: ["uname", "-r"] } },
    response: { bare: VmCommandResultSchema, status: 200 },
  }),
  route("GET,PUT /v1/vms/{id}/files", transferFile, {
    summary: "Read or replace one file of a sandbox",
    access: SANDBOX_STEP,
    query: [ID, PATH],
    response: "file",
  }),
];

/** Returns a path as the routes name it, without a sandbox's id. */
export function v1Pattern(path: string): string {
  return path.replace(/^\/v1\/vms\/[^/]+/, "/v1/vms/{id}");
}

function route(
  line: string,
  handler: Handler,
  operation: Omit<Operation, "methods" | "group">,
): [path: string, Route<V1Options>] {
  const [methods, path] = line.split(" ");
  const handle = (c: AppContext, options: V1Options) => {
    c.header("cache-control", "no-store");
    return handler(c, { client: c.var.client ?? ANYONE, signal: c.var.signal }, options).catch((error) => {
      throw errorFor(c, error);
    });
  };
  return [path, { ...operation, methods: methods.split(","), group: "Sandboxes", handle }];
}

async function create(c: AppContext, call: SandboxCall, { sandboxes }: V1Options): Promise<Response> {
  const request = await readRequest(c, CreateVmRequestSchema, { mayBeEmpty: true });
  return c.json({ id: await sandboxes.claim(claimOf(c, { request, call, sandboxes })) }, 201);
}

async function createGroup(c: AppContext, call: SandboxCall, { sandboxes }: V1Options): Promise<Response> {
  const request = await readRequest(c, CreateVmGroupRequestSchema);
  if (request.count < 1 || request.count > MAX_GROUP_SIZE) {
    throw new HttpError(400, `Cannot create the group: "count" must be from 1 to ${MAX_GROUP_SIZE}`);
  }
  return c.json(
    { ids: await sandboxes.claimGroup(request.count, claimOf(c, { request, call, sandboxes })) },
    201,
  );
}

function claimOf(
  c: AppContext,
  { request: { restorePool, ttlSeconds }, call, sandboxes }: Pick<V1Options, "sandboxes"> & {
    request: Pick<CreateVmRequest, "restorePool" | "ttlSeconds">;
    call: SandboxCall;
  },
): ClaimCall {
  const lifeMs = ttlSeconds * 1_000;
  if (lifeMs > MAX_LIFE_MS) {
    throw new HttpError(400, `Cannot create a sandbox: "ttl_seconds" must be at most ${MAX_LIFE_MS / 1_000}`);
  }
  const pool = sandboxes.pool(restorePool || "default", call.client);
  c.set("object", `create ${pool}`);
  return { ...call, pool, lifeMs };
}

async function list(c: AppContext, call: SandboxCall, { sandboxes }: V1Options): Promise<Response> {
  c.set("object", "list");
  const { sandboxes: found, missingNodes } = await sandboxes.list(call);
  const ids = found.map(({ id }) => id).sort();
  return c.json({ ids, ...missingNodes.length > 0 && { missing_nodes: missingNodes } });
}

async function remove(c: AppContext, call: SandboxCall, options: V1Options): Promise<Response> {
  await (await open(c, { ...options, call, verb: "delete" })).delete();
  return c.body(null, 204);
}

async function exec(c: AppContext, call: SandboxCall, options: V1Options): Promise<Response> {
  const { argv } = await readRequest(c, VmCommandSchema);
  if (!argv[0]) throw new HttpError(400, 'Cannot run the command: "argv" must begin with the program');
  const stream = c.req.query(STREAM.name) ?? "0";
  if (stream !== "0" && stream !== "1") {
    throw new HttpError(400, 'Cannot run the command: "stream" must be 0 or 1');
  }
  const sandbox = await open(c, { ...options, call, verb: "exec" });
  const { held } = c.var;
  const [stdout, stderr] = ["stdout", "stderr"].map((name) =>
    held.use(options.outputs.open(name, call.client))
  );
  const { events } = held.use(await sandbox.steps.start({ args: argv }, call.signal));
  if (stream === "0") {
    let exitCode: number | undefined;
    for await (const event of events) {
      if (event.type === "exit") exitCode = event.exitCode;
      else ({ stdout, stderr })[event.type].add(event.data);
    }
    return c.json({ stdout: stdout.toBase64(), stderr: stderr.toBase64(), exit_code: exitCode });
  }
  const line = (value: object) => new TextEncoder().encode(`${JSON.stringify(value)}\n`);
  const body = await streamedBody(async function* () {
    let hasBegun = false;
    try {
      for await (const event of events) {
        if (event.type === "exit") yield line({ exit_code: event.exitCode, stderr: stderr.toBase64() });
        else if (event.type === "stderr") stderr.add(event.data);
        else {
          hasBegun = true;
          yield line({ stdout: event.data.toBase64() });
        }
      }
    } catch (error) {
      if (!hasBegun) throw error;
      yield line({ error: reasonOf(errorFor(c, error)) });
    }
  }, { signal: call.signal, open: c.var.held.move(), onError: c.env.cut });
  return c.body(body, 200, { "content-type": JSON_LINES });
}

async function transferFile(c: AppContext, call: SandboxCall, options: V1Options): Promise<Response> {
  const path = c.req.query(PATH.name) ?? "";
  if (!path.startsWith("/")) {
    throw new HttpError(400, 'Cannot transfer the file: "path" must be an absolute path');
  }
  const isPut = c.req.method === "PUT";
  const { steps } = await open(c, { ...options, call, verb: isPut ? "put" : "get" });
  if (!isPut) return await sendFile(c, { steps, path });
  return await upload(
    { put: async ({ data, signal }) => void await steps.writeFile(path, { data, signal }) },
    { call: { id: "", path, signal: call.signal }, request: c.req.raw, body: c.env.body },
  );
}

async function open(
  c: AppContext,
  { sandboxes, call, verb }: V1Options & { call: SandboxCall; verb: string },
): Promise<OpenSandbox> {
  const sandbox = await sandboxes.open(c.req.param("id") ?? "", call);
  c.set("object", `${verb} ${sandbox.pool}`);
  return sandbox;
}

/** Gives the error of a call its HTTP status. */
export function errorFor(c: AppContext, error: unknown): unknown {
  return c.var.ended?.aborted ? new HttpError(401, ACCESS_LOST) : withStatus(error);
}
