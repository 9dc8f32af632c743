/**
 * Cluster-wide settings. `hypercore settings` stores each setting as a record (setting_records.ts). Every
 * node passes the records to its `NodeSettings`, from which the other subsystems read them. differences.ts
 * finds the nodes whose own flags override a setting. The cluster's first node also stores some of its flags,
 * which the other nodes inherit while the setting is not set.
 */

import { basename } from "node:path";
import { create } from "@bufbuild/protobuf";
import { RecordVersionSchema } from "../../../proto/gen/hypercore/v1/record_pb.ts";
import {
  type SetSettingRequest,
  SettingsPeerService,
  SettingsService,
} from "../../../proto/gen/hypercore/v1/settings_pb.ts";
import { sleep } from "../../../runtime/lib/async.ts";
import { bareReason, cannot, reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import { onFailure } from "../../../runtime/lib/log.ts";
import { POOLS_LEVEL, PRIVATE_URLS_LEVEL, requireUpgraded } from "../../cluster/core/upgrades.ts";
import type { ClusterSubsystem } from "../../cluster/mod.ts";
import type { SettingName } from "../../config.ts";
import { changes, clientApi, peerApi, READ } from "../../rpc/access.ts";
import type { Feature, RecordKinds } from "../../rpc/mod.ts";
import { E2B_HOLDER, e2bAddresses, type Uniqueness } from "../../scheduling/placement/uniqueness.ts";
import { DEFAULT_BASE_URL, isSettingName, SETTING_NAMES } from "../../settings/definitions.ts";
import { isPublicBase } from "../../settings/mod.ts";
import { coversDomain } from "../../spec/domain.ts";
import type { NodeContext } from "../../subsystem.ts";
import { differingNodes } from "./differences.ts";
import {
  decodeSetting,
  parseValues,
  readSettings,
  SETTING_PREFIX,
  shareFlags,
  shownValues,
  writeSetting,
} from "./setting_records.ts";

/** Timeout of the call that makes another node apply a setting, in milliseconds. */
const APPLY_MS = 10_000;
/** Maximum number of concurrent calls that make other nodes apply a setting. */
const MAX_CALLS = 32;
/**
 * How often a node that has just started checks whether it has received the other nodes' records, in
 * milliseconds.
 */
const POLL_MS = 250;

export interface SettingsOptions {
  cluster: Pick<ClusterSubsystem, "core" | "records" | "recordSync" | "network" | "members" | "signal">;
  /** Whether this node was configured to join a cluster, whose settings it may not have received yet. */
  hasJoined: boolean;
  uniqueness: Pick<Uniqueness, "lockAll">;
  /** Returns the domains of all workloads and applications. */
  domains(): Iterable<string>;
  /** Makes the private URLs of all applications stay private under a base URL. `action` is for errors. */
  keepUrlsPrivate(action: string): Promise<void>;
}

/** Serves the API for the cluster's settings, and keeps this node's settings in sync with them. */
export class Settings implements Feature {
  readonly clientApis = [clientApi(SettingsService, {
    methods: {
      list: () => ({ settings: this.#list() }),
      set: (request) => this.#set(request),
    },
    // Record only a setting's name in the audit log, and not its value, because one of the settings is a
    // secret.
    access: { list: READ, set: { ...changes("admin", "name"), isOverridable: true } },
  })];
  readonly peerApis = [peerApi(SettingsPeerService, {
    methods: {
      apply: async ({ key, counter, writer }, { signal }) => {
        const version = create(RecordVersionSchema, { key, counter, writer });
        await this.options.cluster.recordSync.require(writer, [version], signal);
        await this.#apply();
        return {};
      },
    },
  })];
  readonly recordKinds: RecordKinds = {
    setting: ({ name, value }) => {
      const setting = basename(name);
      return isSettingName(setting) ? { detail: detailOf(setting, value) } : {};
    },
    [`${SETTING_PREFIX}acme-eab`]: ({ value }) => ({
      detail: detailOf("acme-eab", value),
      remedy: "get a new key from the certificate authority, and run hypercore settings set acme-eab",
    }),
    [`${SETTING_PREFIX}trusted-proxy`]: ({ value }) => ({
      detail: detailOf("trusted-proxy", value),
      discardRefusal:
        "the proxy would then treat your load balancer's address as the address of every client; " +
        'first run "hypercore settings set trusted-proxy CIDR…", or, if you have no load balancer, "hypercore settings unset trusted-proxy"',
    }),
  };
  readonly #stopListening: () => void;
  #isComplete = false;

  constructor(private readonly node: NodeContext, private readonly options: SettingsOptions) {
    this.#stopListening = options.cluster.records.listen(SETTING_PREFIX, () => void this.#follow());
    void this.#follow();
  }

  /** Applies the cluster-wide settings to this node, before the node serves clients. */
  async start(): Promise<void> {
    await this.#shareFlags();
    this.#isComplete = this.#hasAllRecords();
    await this.#follow();
    // A flag can set the base URL at any restart, without a call of `#set`.
    (this.#isComplete ? Promise.resolve() : this.#awaitRecords()).then(() => this.#keepUrlsPrivate())
      .catch(onFailure(this.node.log).warn("cannot record which URLs are private"));
  }

  /**
   * Returns, for each cluster-wide setting, the names of the nodes that override it with a different value in
   * a command-line flag.
   */
  differing(): Map<SettingName, string[]> {
    const nodes = this.#members().flatMap(({ name, header }) => header ? { name, tags: header.tags } : []);
    return differingNodes(nodes, readSettings(this.options.cluster.records).inForce);
  }

  [Symbol.asyncDispose](): Promise<void> {
    this.#stopListening();
    return Promise.resolve();
  }

  /** On the cluster's first node, passes its flags on to the other nodes. After a failure, the next start tries again. */
  async #shareFlags(): Promise<void> {
    const { cluster: { records, members }, hasJoined } = this.options;
    const { nodeId, config, log } = this.node;
    if (hasJoined || members.enrolled.hasUsedToken(nodeId)) return;
    await shareFlags(records, config.settings).catch(
      onFailure(log).error("cannot pass this node's settings on to the other nodes"),
    );
  }

  /** Records which URLs are private, unless a node may serve them to the internet already. */
  async #keepUrlsPrivate(): Promise<void> {
    const mayBePublic = !this.#isComplete || this.node.settings.current.areUrlsPublic ||
      this.differing().has("cluster-base-url");
    if (!mayBePublic) await this.options.keepUrlsPrivate("record the private URLs");
  }

  #list() {
    const { inForce, suspended } = readSettings(this.options.cluster.records);
    const differing = this.differing();
    return SETTING_NAMES.map((name) => ({
      name,
      values: shownValues(name, inForce[name] ?? suspended[name] ?? []),
      suspended: name in suspended,
      differingNodes: differing.get(name) ?? [],
    }));
  }

  /**
   * Sets a cluster setting. Throws `invalid` for an unknown name or an invalid value, and `precondition` for
   * a base domain that workloads already use.
   */
  async #set({ name, values: given }: SetSettingRequest) {
    const { records, recordSync } = this.options.cluster;
    const action = `set "${name.slice(0, 64)}"`;
    if (!isSettingName(name)) {
      const reason = `the settings of the cluster are ${
        SETTING_NAMES.join(", ")
      }; all other flags belong to one agent`;
      throw cannot(action, "invalid", reason);
    }
    const values = await Promise.try(() => parseValues(name, given)).catch((cause) => {
      throw cannot(action, "invalid", reasonOf(cause), { cause });
    });
    // Sync the cluster's records with the other members first. Otherwise, an earlier value that this node has
    // not received yet could win over the new value.
    await recordSync.catchUpIfBehind();
    const [base] = name === "cluster-base-url" ? values : [];
    const taken = base &&
      Iterator.from(this.options.domains()).find((each) => each === base || coversDomain(`*.${base}`, each));
    if (taken) {
      throw cannot(
        action,
        "precondition",
        `a workload has the domain "${taken}", but ${base} and the names directly below it would belong to the cluster; ` +
          `give the cluster a separate subdomain, such as apps.${base}`,
      );
    }
    if (isPublicBase(base) && !this.node.settings.current.areUrlsPublic) {
      const feature = "keeping private URLs private";
      requireUpgraded(this.options.cluster.core, { action, feature, level: PRIVATE_URLS_LEVEL });
      await this.#keepUrlsPrivate();
    }
    await using locks = new AsyncDisposableStack();
    if (name === "e2b-hosts" && values.length > 0) await this.#reserveE2bHosts(values, { action, locks });
    await writeSetting(records, { name, values });
    const [pendingNodes, isApplied] = await Promise.all([
      this.#applyOnOthers(SETTING_PREFIX + name),
      this.#follow(),
    ]);
    if (!isApplied) pendingNodes.unshift(this.node.config.nodeName);
    return { setting: this.#list().find((each) => each.name === name), pendingNodes };
  }

  /** Adds the locks on E2B's names and ports to `locks`. Throws `precondition` if the cluster cannot serve them. */
  async #reserveE2bHosts(
    values: readonly string[],
    { action, locks }: { action: string; locks: AsyncDisposableStack },
  ): Promise<void> {
    const { cluster: { core }, uniqueness } = this.options;
    requireUpgraded(core, { action, feature: "serving E2B's host names", level: POOLS_LEVEL });
    if (this.node.settings.current.baseDomain === DEFAULT_BASE_URL) {
      throw cannot(action, "precondition", "the cluster has no domain; first set cluster-base-url");
    }
    try {
      for await (const lock of uniqueness.lockAll(e2bAddresses(values), E2B_HOLDER)) {
        locks.defer(() => lock.release());
      }
    } catch (cause) {
      if (!(cause instanceof RuntimeError) || cause.code !== "already-exists") throw cause;
      const reason = `${
        bareReason(cause).split(";")[0]
      }; E2B's host names need it, so first stop or change its owner`;
      throw cannot(action, "precondition", reason, { cause });
    }
  }

  /**
   * Makes the other members apply a setting's record. Returns the names of the members that have not applied
   * it.
   */
  async #applyOnOthers(key: string): Promise<string[]> {
    const { records, network, signal } = this.options.cluster;
    const { nodeId, log } = this.node;
    const { counter, writer } = records.table.get(key)?.version ?? {};
    // If this node did not write the setting's record, there is nothing for the other nodes to apply. This
    // happens when unsetting a setting that was not set.
    if (counter === undefined || writer !== nodeId) return [];
    const request = { key, counter: BigInt(counter), writer };
    const calls = new Semaphore(MAX_CALLS);
    const pending = await Promise.all(
      this.#members().filter(({ isSelf }) => !isSelf).map(async ({ id, name, life }) => {
        if (life !== "live") return name;
        try {
          const apply = () =>
            network.client(SettingsPeerService, id).apply(request, { timeoutMs: APPLY_MS, signal });
          await calls.run(apply, signal);
          return [];
        } catch (error) {
          log.warn("a node has not confirmed that it applied a changed setting", {
            key,
            node: name,
            reason: reasonOf(error),
          });
          return name;
        }
      }),
    );
    return pending.flat().sort();
  }

  #members() {
    const { core, records } = this.options.cluster;
    return core.nodes().filter(({ id, kind }) => kind === "hypercore" && !records.writers.isRevoked(id));
  }

  /**
   * Returns whether this node has received all records. A node starts serving after a few seconds even if it
   * has reached no other node, and records arrive in any order.
   */
  #hasAllRecords(): boolean {
    const { cluster: { records, recordSync, members }, hasJoined } = this.options;
    const isNew = hasJoined && members.enrolled.isEnforced && !records.table.hasSynced;
    return !isNew && !recordSync.isBehind;
  }

  async #awaitRecords(): Promise<void> {
    const { signal } = this.options.cluster;
    while (!this.#hasAllRecords()) if (!await sleep(POLL_MS, signal).then(() => true, () => false)) return;
    this.#isComplete = true;
    await this.#follow();
  }

  #apply(): Promise<void> {
    const stored = readSettings(this.options.cluster.records);
    return this.node.settings.update({ ...stored, isComplete: this.#isComplete });
  }

  /**
   * Applies the cluster's stored settings to this node. Logs a failure instead of throwing, and returns
   * whether the settings were applied.
   */
  #follow(): Promise<boolean> {
    return this.#apply().then(() => true, (error) => {
      this.node.log.error("cannot apply the cluster's settings", { reason: reasonOf(error) });
      return false;
    });
  }
}

/**
 * Describes a setting's value for the operator who must review it because the node that wrote it was revoked.
 */
function detailOf(name: SettingName, value: Uint8Array): string {
  try {
    return shownValues(name, decodeSetting(name, value)).join(" ");
  } catch {
    return "cannot be read";
  }
}
