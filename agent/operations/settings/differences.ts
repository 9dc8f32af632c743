import { TAG } from "../../cluster/core/tags.ts";
import type { SettingName, SettingValues } from "../../config.ts";
import { DEFAULT_RESPAWN, SETTING_NAMES } from "../../settings/definitions.ts";
import { digestOf, YIELDING_BASE_URL } from "../../settings/mod.ts";

/** A cluster member, with the key-value tags that it has published and signed. */
export interface TaggedNode {
  name: string;
  tags: Readonly<Record<string, string>>;
}

/**
 * Returns, for each setting, the sorted names of the nodes whose own flag differs from the cluster's value.
 * If the cluster has no value for a setting, returns all nodes whose flag differs from the default, unless
 * every node sets the same value.
 */
export function differingNodes(
  nodes: readonly TaggedNode[],
  cluster: SettingValues,
): Map<SettingName, string[]> {
  const own = nodes.map(({ tags }) => new URLSearchParams(tags[TAG.settings]));
  const differing = new Map<SettingName, string[]>();
  for (const setting of SETTING_NAMES) {
    const values = cluster[setting];
    const countsYielding = setting === "cluster-base-url" && values === undefined;
    const digests = own.map((each) =>
      each.get(setting) ?? (countsYielding ? each.get(YIELDING_BASE_URL) : null)
    );
    const usual = setting === "respawn-on-node-failure" ? digestOf([`${DEFAULT_RESPAWN}`]) : undefined;
    const common = values ? digestOf(values) : new Set(digests).size === 1 ? digests[0] : usual;
    const names = nodes.filter((_, at) => digests[at] !== null && digests[at] !== common).map(({ name }) =>
      name
    );
    if (names.length > 0) differing.set(setting, names.sort());
  }
  return differing;
}
