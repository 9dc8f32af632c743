/**
 * The effective settings of this node: its own flags where they are set, and otherwise the cluster's
 * settings. The settings can change while the agent runs. definitions.ts defines their names and values.
 * agent/operations/settings/ stores the cluster's settings, and passes them to this module.
 */

import { createHash } from "node:crypto";
import { isDeepStrictEqual } from "node:util";
import type { AcmeConfig, AgentConfig, SettingName, SettingValues } from "../config.ts";
import type { SiteSettings } from "../proxy/types.ts";
import {
  accountBindingOf,
  DEFAULT_BASE_URL,
  directoryOf,
  hstsSeconds,
  INSTALLED_BASE_URL,
  mirrorOf,
} from "./definitions.ts";

/** What this node knows of the cluster's settings. */
export interface ClusterSettings {
  /** The values of `hypercore settings set`, and those inherited from the flags of the cluster's first node. */
  inForce: SettingValues;
  /**
   * The quarantined settings, which a revoked node wrote. A setting that cannot be read is listed here too,
   * without values.
   */
  suspended: SettingValues;
  /** Whether this node is sure to have all settings that the other nodes have. */
  isComplete: boolean;
}

/** The effective settings, in the form in which the subsystems use them. */
export interface EffectiveSettings extends SiteSettings {
  baseDomain: string;
  /** Whether this node also reschedules standalone workloads of failed nodes. It always replaces replicas of applications. */
  respawns: boolean;
  /** Certificate authority for the domains of workloads; absent if this node orders no certificates. */
  acme?: AcmeConfig;
  /** Whether a certificate authority is set for the whole cluster, so that all nodes order certificates. */
  hasCommonAuthority: boolean;
  /** Base URLs of the mirrors that are tried before a registry, by the registry's host. */
  registryMirrors: Readonly<Record<string, readonly string[]>>;
}

interface Flags extends Pick<AgentConfig, "settings" | "acmeCaCerts" | "acmeDnsCommand" | "proxyTls"> {
  cluster: Pick<AgentConfig["cluster"], "respawn">;
}

/** Key in {@linkcode NodeSettings.ownDigests} for a base domain flag that yields to the cluster's value. */
export const YIELDING_BASE_URL = "yielding-base-url";

/** The settings of a running node. Until the first {@linkcode update}, only its flags are known. */
export class NodeSettings {
  /**
   * Digests of the flags that override the cluster's settings, by setting name. The node publishes these
   * digests.
   */
  readonly ownDigests: Readonly<Record<string, string>>;
  readonly #flags: Flags;
  readonly #listeners = new Set<() => unknown>();
  #cluster: ClusterSettings = { inForce: {}, suspended: {}, isComplete: false };
  #current: EffectiveSettings;
  /**
   * Resolves when the listeners have applied the current settings. Cleared after a failure, so that the next
   * update tries again.
   */
  #applied?: Promise<unknown> = Promise.resolve();

  constructor(flags: Flags) {
    this.#flags = flags;
    this.#current = effectiveSettings(flags, this.#cluster);
    const base = flags.settings["cluster-base-url"];
    const published = {
      ...winningFlags(flags),
      ...base?.[0] === INSTALLED_BASE_URL && { [YIELDING_BASE_URL]: base },
    };
    this.ownDigests = Object.fromEntries(
      Object.entries(published).map(([name, values]) => [name, digestOf(values)]),
    );
  }

  /** The effective settings. Stays the same object until a setting changes. */
  get current(): EffectiveSettings {
    return this.#current;
  }

  /** Returns whether the cluster's value of a setting is quarantined, because a revoked node wrote it. */
  isQuarantined(name: SettingName): boolean {
    return name in this.#cluster.suspended;
  }

  /**
   * Calls `apply` after each change of the effective settings, and waits for its result. Returns a function
   * that removes the listener.
   */
  listen(apply: () => unknown): () => void {
    this.#listeners.add(apply);
    return () => this.#listeners.delete(apply);
  }

  /**
   * Updates the cluster's settings. Resolves once all listeners have applied them. If a listener fails,
   * throws its error.
   */
  async update(cluster: ClusterSettings): Promise<void> {
    const next = effectiveSettings(this.#flags, this.#cluster = cluster);
    if (this.#applied === undefined || !isDeepStrictEqual(next, this.#current)) {
      this.#current = next;
      this.#applied = Promise.all(Array.from(this.#listeners, (apply) => Promise.try(apply)));
    }
    await this.#applied.catch((error) => {
      this.#applied = undefined;
      throw error;
    });
  }
}

/**
 * Returns a short digest of a setting's values, regardless of their order. Nodes compare digests so that the
 * values are not revealed.
 */
export function digestOf(values: readonly string[]): string {
  return createHash("sha256").update(JSON.stringify(values.toSorted())).digest("base64url").slice(0, 8);
}

function winningFlags({ settings }: Flags): SettingValues {
  const { "cluster-base-url": base, ...others } = settings;
  return base?.[0] === INSTALLED_BASE_URL ? others : settings;
}

function effectiveSettings(flags: Flags, { inForce, suspended, isComplete }: ClusterSettings) {
  const own = winningFlags(flags);
  const values = { ...flags.settings, ...inForce, ...own };
  const [baseDomain = DEFAULT_BASE_URL] = values["cluster-base-url"] ?? [];
  const [hsts] = values.hsts ?? [];
  const [respawn] = values["respawn-on-node-failure"] ?? [];
  // Use the cluster's ACME external account binding only if this node also uses the cluster's certificate
  // authority, because the binding is valid only there.
  if (inForce.acme !== undefined && inForce.acme[0] !== values.acme![0]) values["acme-eab"] = own["acme-eab"];
  const mirrors = Map.groupBy((values["registry-mirror"] ?? []).map(mirrorOf), ({ registry }) => registry);
  const suspendedBaseDomain = "cluster-base-url" in own ? undefined : suspended["cluster-base-url"]?.[0];
  return {
    baseDomain,
    suspendedBaseDomain,
    respawns: respawn === undefined ? flags.cluster.respawn : respawn === "true",
    // A quarantined base domain counts, so that the loss of the node that wrote it takes no site offline.
    areUrlsPublic: [values["cluster-base-url"]?.[0], suspendedBaseDomain].some(isPublicBase),
    e2bHosts: values["e2b-hosts"],
    hstsSeconds: hsts === undefined ? undefined : hstsSeconds(hsts),
    trustedProxies: values["trusted-proxy"] ??
      (isComplete && !("trusted-proxy" in suspended) ? [] : "unknown"),
    acme: acmeConfig(values, { ...flags, baseDomain }),
    hasCommonAuthority: inForce.acme !== undefined,
    registryMirrors: Object.fromEntries(
      mirrors.entries().map(([registry, all]) => [registry, all.map(({ url }) => url)]),
    ),
  } satisfies EffectiveSettings;
}

/** Whether a base domain is set, and can lead other machines to the cluster, which `localhost` cannot (RFC 6761 §6.3). */
export function isPublicBase(baseDomain: string | undefined): boolean {
  return baseDomain !== undefined && baseDomain.split(".").at(-1) !== INSTALLED_BASE_URL;
}

function acmeConfig(
  values: SettingValues,
  { acmeCaCerts, acmeDnsCommand, proxyTls, baseDomain }: Flags & { baseDomain: string },
): AcmeConfig | undefined {
  if (values.acme === undefined) return undefined;
  const hasWildcard = acmeDnsCommand !== undefined && proxyTls === undefined &&
    ![DEFAULT_BASE_URL, INSTALLED_BASE_URL].includes(baseDomain);
  return {
    directory: directoryOf(values.acme[0]),
    email: values["acme-email"]?.[0],
    external: values["acme-eab"] && accountBindingOf(values["acme-eab"][0]),
    caCerts: acmeCaCerts,
    dnsCommand: acmeDnsCommand,
    wildcard: hasWildcard ? `*.${baseDomain}` : undefined,
  };
}
