import type { ServiceImpl } from "@connectrpc/connect";
import { SettingsPeerService } from "../../../proto/gen/hypercore/v1/settings_pb.ts";
import type { TokenService } from "../../../proto/gen/hypercore/v1/token_pb.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { membersBelow, SCOPE_RULES_LEVEL } from "../../cluster/core/upgrades.ts";
import type { RecordVersion } from "../../cluster/records/core/record.ts";
import type { ClusterSubsystem } from "../../cluster/mod.ts";
import { storedScopes } from "../../cluster/secrets/scope_records.ts";
import { EXPIRY_WAIT_MS, takeWithin } from "../../cluster/state/locks.ts";
import type { ClientApi } from "../../rpc/access.ts";
import { askNodes } from "../../rpc/ask_nodes.ts";
import { clientName, principalOf } from "../../rpc/principal.ts";
import type { ScopeLimits } from "../../scheduling/placement/scope_limits.ts";
import type { ScopeDisks } from "../../storage/scope_disks/mod.ts";
import type { PolicyGate } from "../../trust/policy/gate.ts";
import { missingRight } from "../guard.ts";
import { accessTable } from "../interceptors.ts";
import type { ApiKey } from "../tls/own_certificate.ts";
import type { ApiTokens } from "./api_tokens.ts";

/** How long another node has to fetch a changed token, in milliseconds. */
const DELIVERY_MS = 5_000;
/** Number of scopes that get their record before a client can change a token again. */
const SCOPES_PER_LOCK = 32;

export interface TokenServiceOptions {
  tokens: ApiTokens;
  key: Pick<ApiKey, "pin" | "replace">;
  cluster: Pick<ClusterSubsystem, "core" | "records" | "recordSync" | "network" | "locks" | "signal">;
  limits: Pick<ScopeLimits, "used">;
  scopeDisks: Pick<ScopeDisks, "usedBytes">;
  policies: Pick<PolicyGate, "ownPolicy" | "effective">;
  /** Returns all services for clients. They are known only once the node has started. */
  apis: () => readonly ClientApi[];
}

/** Returns the service that manages API tokens. */
export function tokenService(
  { tokens, key, cluster, limits, scopeDisks, policies, apis }: TokenServiceOptions,
): ServiceImpl<typeof TokenService> {
  /** Throws if a scope's policy is invalid, or cannot be combined with the cluster's. */
  const checkPolicy = async ({ policy: policyJson = "" }: { policy?: string }): Promise<void> =>
    void policies.effective((await policies.ownPolicy({ policy: "", policyJson })).own);
  return {
    async create(request, context) {
      const { name, scope } = request;
      await checkPolicy(request);
      const createdBy = clientName(context) ?? "";
      const given = { ...request, ttlMs: Number(request.ttlMs), createdBy, pin: await key.pin() };
      const [created, unconfirmedNodes] = await changeEverywhere(name, { tokens, cluster }, async () => {
        const isNewScope = scope !== "" && tokens.rulesOf(scope) === undefined;
        return { token: await tokens.create(given), rules: tokens.rulesOf(scope), isNewScope };
      });
      return { ...created, unconfirmedNodes, readsLogs: request.readsLogs };
    },
    async update(request) {
      const name = request.name || request.scope;
      const action = `update ${request.name ? "token" : "the scope"} "${name.slice(0, 64)}"`;
      if (!cluster.core.hasMajority) {
        const reason = "this node reaches no majority of the cluster, and could bring back a token that " +
          "the others have removed; use another node, or remove the token and create a new one";
        throw cannot(action, "unavailable", reason);
      }
      await checkPolicy(request);
      const [updated, unconfirmedNodes] = await changeEverywhere(
        name,
        { tokens, cluster },
        () => tokens.update(request),
      );
      return { ...updated, unconfirmedNodes };
    },
    async show(_request, context) {
      const principal = principalOf(context)!;
      const { name, role, scope } = principal;
      const methods = [...accessTable(apis())].flatMap(([method, rule]) =>
        missingRight(principal, rule) === undefined ? method : []
      );
      const token = tokens.find(name) ?? { name, role };
      if (scope === undefined) return { token, methods };
      const { milliCpus, memoryBytes, replicas } = limits.used(scope);
      const diskBytes = BigInt(await scopeDisks.usedBytes(scope));
      const used = { cpus: milliCpus / 1000, memoryBytes: BigInt(memoryBytes), replicas, diskBytes };
      const rules = tokens.rulesOf(scope);
      return { token, used, limits: rules?.limits ?? {}, rules, methods };
    },
    list: () => ({ tokens: tokens.list(), scopes: storedScopes(cluster.records) }),
    async remove({ name }) {
      const [, unconfirmedNodes] = await changeEverywhere(
        name,
        { tokens, cluster },
        () => tokens.remove(name),
      );
      return { unconfirmedNodes };
    },
    async replaceKey() {
      await key.replace();
      return { pin: await key.pin() };
    },
  };
}

/**
 * Gives the scopes of release 0.6.0 their records. That waits for the last member's upgrade, because until then
 * 0.6.0 can still raise the limits in a token.
 */
export async function recordScopes(
  { tokens, cluster }: Pick<TokenServiceOptions, "tokens" | "cluster">,
): Promise<void> {
  const { core } = cluster;
  if (!core.hasMajority || membersBelow(core, SCOPE_RULES_LEVEL).length > 0) return;
  while (tokens.unrecordedScopes().length > 0) {
    await changeEverywhere("all scopes", { tokens, cluster }, () =>
      Promise.all(
        tokens.unrecordedScopes().slice(0, SCOPES_PER_LOCK).map((rules) => tokens.recordRules(rules)),
      ));
  }
}

/**
 * Runs a change of a token while no other node changes one, and has all live nodes fetch the result. Returns
 * the result of `change`, and the names of the live nodes that did not confirm.
 */
async function changeEverywhere<T>(
  name: string,
  { tokens, cluster }: Pick<TokenServiceOptions, "tokens" | "cluster">,
  change: () => Promise<T>,
): Promise<[result: T, unconfirmedNodes: string[]]> {
  const { core, records, recordSync, network, locks, signal } = cluster;
  const lock = await takeWithin(() => locks.take("api-tokens", name.slice(0, 64)), {
    timeoutMs: EXPIRY_WAIT_MS,
    signal,
  });
  if (lock.kind === "held") {
    const reason = `the token "${lock.holder}" is being changed at the same time; try again`;
    throw cannot(`change token "${name.slice(0, 64)}"`, "unavailable", reason);
  }
  const written = new Map<string, RecordVersion>();
  try {
    await (lock.changedOn ? recordSync.catchUpAll(lock.changedOn) : recordSync.catchUpIfBehind());
    using listener = new DisposableStack();
    listener.defer(tokens.listen(({ key, version }) => {
      if (version.writer === records.writers.selfId) written.set(key, version);
    }));
    const result = await change();
    const missing = await askNodes(core, {
      isWanted: ({ isSelf }) => !isSelf,
      ask: async ({ id }) => {
        for (const [key, { counter, writer }] of written) {
          await network.client(SettingsPeerService, id)
            .apply({ key, counter: BigInt(counter), writer }, { signal, timeoutMs: DELIVERY_MS });
        }
      },
      signal,
    });
    return [result, Object.keys(missing).sort()];
  } finally {
    await lock.release(written.size > 0 ? records.writers.selfId : undefined);
  }
}
