import type { CallOptions } from "@connectrpc/connect";
import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { SandboxClient } from "../../../proto/gen/hypercore/v1/sandbox_pb.ts";
import { RuntimeError, wrapError } from "../../../runtime/lib/errors.ts";
import type { Helpers } from "../../../runtime/sandbox/helpers.ts";
import { dataOf } from "../../calls/file_service.ts";
import { takeStart } from "../../rpc/first_message.ts";
import { isRole, type Principal } from "../../rpc/principal.ts";
import { scopeCovers } from "../../spec/scope_names.ts";
import type { ClaimSettings } from "../pools/claim_files.ts";
import type { Sandbox, Sandboxes } from "../pools/sandboxes.ts";
import { type Details, detailsOf, type Listed, listedOf, plainSettings } from "./details.ts";
import { isIdOf, newSecret, noSandbox, sandboxId, workloadIdOf } from "./ids.ts";

type Client = Pick<SandboxClient, "name" | "role" | "scope">;
type Call = Pick<CallOptions, "headers" | "timeoutMs"> & { signal: AbortSignal };
type ClaimRequest = {
  client?: Client;
  pool: string;
  lifeMs: number;
  waits: boolean;
  settings?: ClaimSettings;
};
type ListRequest = Target & { metadata?: Record<string, string> };
type RunRequest = { target?: Target; args: string[] };
type FileRequest = { target?: Target; path: string };
export type WriteRequest = {
  request: { case: "start"; value: FileRequest } | { case: "data"; value: Uint8Array } | { case: undefined };
};

/** Names a sandbox, and the client that wants to use it. */
export interface Target {
  client?: Client;
  id: string;
}

/** A part of a command's output. The last part has the exit code. */
export interface Output {
  stdout?: Uint8Array;
  stderr?: Uint8Array;
  exitCode?: number;
}

/** What this node's service and a client of another node's `SandboxService` have in common. */
export interface SandboxNode {
  claim(request: ClaimRequest, call: Call): Promise<{ id: string }>;
  get(target: Target, call: Call): Partial<Details> | Promise<Partial<Details>>;
  enter(target: Target, call: Call): Partial<Details> | Promise<Partial<Details>>;
  list(request: ListRequest, call: Call): { sandboxes: Listed[] } | Promise<{ sandboxes: Listed[] }>;
  delete(target: Target, call: Partial<Call>): Promise<object>;
  run(request: RunRequest, call: Call): AsyncIterable<Output>;
  readFile(request: FileRequest, call: Call): AsyncIterable<{ data: Uint8Array }>;
  writeFile(requests: AsyncIterable<WriteRequest>, call: Call): Promise<object>;
}

export interface NodeSandboxesOptions {
  sandboxes: Pick<Sandboxes, "tryClaim" | "claim" | "find" | "list" | "delete">;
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

  enter(target: Target): Details {
    return detailsOf(this.#enter(target));
  }

  async delete(target: Target): Promise<object> {
    await this.#options.sandboxes.delete(this.#require(target).id);
    return {};
  }

  async *run({ target, args }: RunRequest, { signal }: Pick<Call, "signal">): AsyncGenerator<Output> {
    const { id, claim } = this.#enter(target);
    const env = Object.entries(claim.env).map(([name, value]) => `${name}=${value}`);
    using process = await this.#options.helpers.of(id).start({ args, env }, signal).catch((error) => {
      // `not-found` tells a client that its sandbox is gone, so a missing program needs another code.
      this.#enter(target);
      if (!(error instanceof RuntimeError) || !["not-found", "denied"].includes(error.code)) throw error;
      throw wrapError(error, "invalid");
    });
    for await (const event of process.events) {
      yield event.type === "exit" ? { exitCode: event.exitCode } : { [event.type]: event.data };
    }
  }

  async *readFile(
    { target, path }: FileRequest,
    { signal }: Pick<Call, "signal">,
  ): AsyncGenerator<{ data: Uint8Array }> {
    using file = await this.#options.helpers.of(this.#enter(target).id).readFile(path, { signal });
    for await (const data of file.chunks) yield { data };
  }

  async writeFile(requests: AsyncIterable<WriteRequest>, { signal }: Pick<Call, "signal">): Promise<object> {
    const { start: { target, path }, rest } = await takeStart(requests, { action: "write a file" });
    await this.#options.helpers.of(this.#enter(target).id).writeFile(path, { data: dataOf(rest), signal });
    return {};
  }

  #find({ client, id }: Target): Sandbox | undefined {
    const sandbox = this.#options.sandboxes.find(workloadIdOf(id));
    return sandbox && isIdOf(sandbox, id) && covers(client, sandbox.pool) ? sandbox : undefined;
  }

  #require(target: Target): Sandbox {
    const sandbox = this.#find(target);
    if (sandbox === undefined) throw noSandbox(target.id);
    return sandbox;
  }

  #enter(target: Target = { id: "" }): Sandbox {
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
export function covers(client: Client | undefined, pool: string): boolean {
  return client !== undefined && (client.scope === undefined || scopeCovers(client.scope, pool));
}
