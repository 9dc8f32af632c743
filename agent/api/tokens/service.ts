import type { ServiceImpl } from "@connectrpc/connect";
import { SettingsPeerService } from "../../../proto/gen/hypercore/v1/settings_pb.ts";
import type { TokenService } from "../../../proto/gen/hypercore/v1/token_pb.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import type { ClusterSubsystem } from "../../cluster/mod.ts";
import { TOKEN_PREFIX } from "../../cluster/secrets/token_records.ts";
import { EXPIRY_WAIT_MS, takeWithin } from "../../cluster/state/locks.ts";
import type { ClientApi } from "../../rpc/access.ts";
import { askNodes } from "../../rpc/ask_nodes.ts";
import { clientName, principalOf } from "../../rpc/principal.ts";
import type { ScopeLimits } from "../../scheduling/placement/scope_limits.ts";
import { missingRight } from "../guard.ts";
import { accessTable } from "../interceptors.ts";
import type { ApiKey } from "../tls/own_certificate.ts";
import type { ApiTokens } from "./api_tokens.ts";

/** How long another node has to fetch a changed token, in milliseconds. */
const DELIVERY_MS = 5_000;

export interface TokenServiceOptions {
  tokens: ApiTokens;
  key: Pick<ApiKey, "pin" | "replace">;
  cluster: Pick<ClusterSubsystem, "core" | "records" | "recordSync" | "network" | "locks" | "signal">;
  limits: Pick<ScopeLimits, "used">;
  /** Returns all services for clients. They are known only once the node has started. */
  apis: () => readonly ClientApi[];
}

/** Returns the service that manages API tokens. */
export function tokenService(
  { tokens, key, cluster, limits, apis }: TokenServiceOptions,
): ServiceImpl<typeof TokenService> {
  return {
    async create(request, context) {
      const { name } = request;
      const createdBy = clientName(context) ?? "";
      const given = { ...request, ttlMs: Number(request.ttlMs), createdBy, pin: await key.pin() };
      const [token, unconfirmedNodes] = await changeEverywhere(name, cluster, () => tokens.create(given));
      return { token, unconfirmedNodes };
    },
    async update(request) {
      const { name } = request;
      const action = `update token "${name.slice(0, 64)}"`;
      if (!cluster.core.hasMajority) {
        const reason = "this node reaches no majority of the cluster, and could bring back a token that " +
          "the others have removed; use another node, or remove the token and create a new one";
        throw cannot(action, "unavailable", reason);
      }
      const [token, unconfirmedNodes] = await changeEverywhere(name, cluster, () => tokens.update(request));
      return { token, unconfirmedNodes };
    },
    show(_request, context) {
      const principal = principalOf(context)!;
      const { name, role, scope } = principal;
      const methods = [...accessTable(apis())].flatMap(([method, rule]) =>
        missingRight(principal, rule) === undefined ? method : []
      );
      const token = tokens.find(name) ?? { name, role };
      if (scope === undefined) return { token, methods };
      const { milliCpus, memoryBytes, replicas } = limits.used(scope);
      const used = { cpus: milliCpus / 1000, memoryBytes: BigInt(memoryBytes), replicas };
      return { token, used, limits: tokens.limitsOf(scope), methods };
    },
    list: () => ({ tokens: tokens.list() }),
    async remove({ name }) {
      const [, unconfirmedNodes] = await changeEverywhere(name, cluster, () => tokens.remove(name));
      return { unconfirmedNodes };
    },
    async replaceKey() {
      await key.replace();
      return { pin: await key.pin() };
    },
  };
}

/**
 * Runs a change of a token while no other node changes one, and has all live nodes fetch the result. Returns
 * the result of `change`, and the names of the live nodes that did not confirm.
 */
async function changeEverywhere<T>(
  name: string,
  { core, records, recordSync, network, locks, signal }: TokenServiceOptions["cluster"],
  change: () => Promise<T>,
): Promise<[result: T, unconfirmedNodes: string[]]> {
  const lock = await takeWithin(() => locks.take("api-tokens", name.slice(0, 64)), {
    timeoutMs: EXPIRY_WAIT_MS,
    signal,
  });
  if (lock.kind === "held") {
    const reason = `the token "${lock.holder}" is being changed at the same time; try again`;
    throw cannot(`change token "${name.slice(0, 64)}"`, "unavailable", reason);
  }
  let writer: string | undefined;
  try {
    await (lock.changedOn ? recordSync.catchUpAll(lock.changedOn) : recordSync.catchUpIfBehind());
    const result = await change();
    const key = TOKEN_PREFIX + name;
    const { version } = records.table.get(key)!;
    writer = version.writer;
    const missing = await askNodes(core, {
      isWanted: ({ isSelf }) => !isSelf,
      ask: async ({ id }) =>
        void await network.client(SettingsPeerService, id)
          .apply({ key, counter: BigInt(version.counter), writer }, { signal, timeoutMs: DELIVERY_MS }),
      signal,
    });
    return [result, Object.keys(missing).sort()];
  } finally {
    await lock.release(writer);
  }
}
