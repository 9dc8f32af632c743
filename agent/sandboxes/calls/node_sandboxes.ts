import type { CallOptions } from "@connectrpc/connect";
import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { SandboxClient } from "../../../proto/gen/hypercore/v1/sandbox_pb.ts";
import type { ContainerEngine } from "../../../runtime/engine.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { isSameSecret } from "../../../runtime/lib/same_secret.ts";
import type { Request } from "../../../runtime/sandbox/calls.ts";
import type { Helpers } from "../../../runtime/sandbox/helpers.ts";
import type { Channel, Part } from "../../../runtime/sandbox/reply.ts";
import type { StepOptions } from "../../../runtime/sandbox/steps.ts";
import { isRole, type Principal } from "../../rpc/principal.ts";
import { scopeCovers } from "../../spec/scope_names.ts";
import type { ClaimSettings } from "../pools/claim_files.ts";
import { isPaused, type Sandbox, type Sandboxes } from "../pools/sandboxes.ts";
import { type Details, detailsOf, type Listed, listedOf, plainSettings } from "./details.ts";
import { serveForwarded, type StepRequest } from "./forwarding.ts";
import { newSecret, noSandbox, sandboxId, workloadIdOf } from "./ids.ts";
import { type Sample, sampleOf } from "./samples.ts";

type Client = Pick<SandboxClient, "name" | "role" | "scope">;
type Call = Pick<CallOptions, "headers" | "timeoutMs"> & { signal: AbortSignal };
type ClaimRequest = {
  client?: Client;
  pool: string;
  lifeMs: number;
  waits: boolean;
  settings?: ClaimSettings;
};
type LifeRequest = { target?: Target; lifeMs: number };
type Change = { isChanged: boolean };
type ListRequest = Target & { metadata?: Record<string, string> };

/** Names a sandbox, and the client that wants to use it. */
export interface Target {
  client?: Client;
  id: string;
}

/** What this node's service and a client of another node's `SandboxService` have in common. */
export interface SandboxNode {
  claim(request: ClaimRequest, call: Call): Promise<{ id: string }>;
  get(target: Target, call: Call): Partial<Details> | Promise<Partial<Details>>;
  enter(target: Target, call: Call): Partial<Details> | Promise<Partial<Details>>;
  list(request: ListRequest, call: Call): { sandboxes: Listed[] } | Promise<{ sandboxes: Listed[] }>;
  pause(target: Target, call: Call): Promise<Change>;
  resume(request: LifeRequest, call: Call): Promise<Change>;
  setLife(request: LifeRequest, call: Call): Promise<Change>;
  measure(target: Target, call: Call): Promise<{ sample?: Sample }>;
  delete(target: Target, call: Partial<Call>): Promise<object>;
}

export interface NodeSandboxesOptions {
  sandboxes: Pick<
    Sandboxes,
    "tryClaim" | "claim" | "find" | "list" | "pause" | "resume" | "setLife" | "delete"
  >;
  engine: Pick<ContainerEngine, "usage">;
  helpers: Pick<Helpers, "of">;
  /** Throws `denied` if the client's role does not suffice to enter a workload with this request. */
  checkEntry: (request: VmSpawnRequest, client: Principal) => void;
}

/** The `SandboxService` for this node's sandboxes, which decides who may use them. Local calls skip the encoding. */
export class NodeSandboxes implements SandboxNode {
  readonly #options: NodeSandboxesOptions;

  constructor(options: NodeSandboxesOptions) {
    this.#options = options;
  }

  async claim(
    { client, pool, lifeMs, waits, settings = {} }: ClaimRequest,
    { signal }: Pick<Call, "signal">,
  ): Promise<{ id: string }> {
    const { sandboxes } = this.#options;
    const request = {
      ...plainSettings(settings),
      tokenName: client?.name ?? "",
      secret: newSecret(),
      lifeMs: lifeMs || undefined,
    };
    const sandbox = waits
      ? await sandboxes.claim(pool, request, signal)
      : await sandboxes.tryClaim(pool, request);
    return { id: sandbox === undefined ? "" : sandboxId(sandbox) };
  }

  list({ client, id, metadata = {} }: ListRequest): { sandboxes: Listed[] } {
    const { sandboxes } = this.#options;
    const found = id === "" ? sandboxes.list() : [this.#find({ client, id }) ?? []].flat();
    const wanted = Object.entries(metadata);
    const matches = ({ pool, claim }: Sandbox) =>
      covers(client, pool) && wanted.every(([key, value]) => claim.metadata[key] === value);
    return { sandboxes: found.filter(matches).map(listedOf) };
  }

  get(target: Target): Details {
    return detailsOf(this.#require(target));
  }

  async enter(target: Target): Promise<Details> {
    const sandbox = this.#permit(target);
    if (isPaused(sandbox) && sandbox.claim.e2b?.autoResume) await this.#options.sandboxes.resume(sandbox.id);
    return detailsOf(this.#enter(target));
  }

  async pause(target: Target): Promise<Change> {
    return { isChanged: await this.#options.sandboxes.pause(this.#require(target).id) };
  }

  async resume({ target, lifeMs }: LifeRequest): Promise<Change> {
    return { isChanged: await this.#options.sandboxes.resume(this.#permit(target).id, { lifeMs }) };
  }

  async setLife({ target, lifeMs }: LifeRequest): Promise<Change> {
    await this.#options.sandboxes.setLife(this.#require(target).id, lifeMs);
    return { isChanged: true };
  }

  async measure(target: Target, { signal }: Pick<Call, "signal">): Promise<{ sample?: Sample }> {
    const { engine, helpers } = this.#options;
    const sandbox = this.#require(target);
    if (isPaused(sandbox)) return {};
    return { sample: await sampleOf(sandbox, { engine, helper: helpers.of(sandbox.id), signal }) };
  }

  async delete(target: Target): Promise<object> {
    await this.#options.sandboxes.delete(this.#require(target).id);
    return {};
  }

  step(requests: AsyncIterable<StepRequest>, { signal }: Pick<Call, "signal">): AsyncIterable<Part> {
    return serveForwarded(requests, (target, request, data) => this.open(request, { target, data, signal }));
  }

  /** Opens a call of a sandbox's helper. A command gets the claim's variables. */
  async open(request: Request, { target, ...options }: StepOptions & { target?: Target }): Promise<Channel> {
    const { id, claim } = this.#enter(target);
    if (request.method === "start") {
      const claimEnv = Object.entries(claim.env).map((entry) => entry.join("="));
      request = { ...request, command: { ...request.command, claimEnv } };
    }
    return await this.#options.helpers.of(id).open(request, options);
  }

  #find({ client, id }: Target): Sandbox | undefined {
    const sandbox = this.#options.sandboxes.find(workloadIdOf(id));
    return sandbox && isSameSecret(id, sandboxId(sandbox)) && covers(client, sandbox.pool)
      ? sandbox
      : undefined;
  }

  #require(target: Target = { id: "" }): Sandbox {
    const sandbox = this.#find(target);
    if (sandbox === undefined) throw noSandbox(target.id);
    return sandbox;
  }

  /** Returns a sandbox that runs, if the client may enter it. */
  #enter(target: Target | undefined): Sandbox {
    const sandbox = this.#permit(target);
    if (!isPaused(sandbox)) return sandbox;
    throw cannot(`enter sandbox "${sandbox.id}"`, "precondition", "it is paused; connect to it to resume it");
  }

  #permit(target: Target = { id: "" }): Sandbox {
    const sandbox = this.#require(target);
    const { name = "", role = "", scope } = target.client ?? {};
    this.#options.checkEntry(sandbox.workload.record.request, {
      name,
      scope,
      role: isRole(role) ? role : "read",
    });
    return sandbox;
  }
}

/** Reports whether a client's scope includes a pool, and thus the pool's sandboxes. */
export function covers(client: Pick<Client, "scope"> | undefined, pool: string): boolean {
  return client !== undefined && (client.scope === undefined || scopeCovers(client.scope, pool));
}
