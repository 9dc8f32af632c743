import { TAG } from "../../cluster/state/core/tags.ts";
import type { SettingName, SettingValues } from "../../config.ts";
import { SETTING_NAMES } from "../../settings/definitions.ts";
import { digestOf } from "../../settings/mod.ts";

/** A cluster member, with the key-value tags that it has published and signed. */
export interface TaggedNode {
  name: string;
  tags: Readonly<Record<string, string>>;
}

/**
 * Returns, for each setting, the sorted names of the nodes whose own flag differs from the cluster's value.
 * If the cluster has no value for a setting, returns all nodes that set the flag, unless every node sets the
 * same value.
 */
export function differingNodes(
  nodes: readonly TaggedNode[],
  cluster: SettingValues,
): Map<SettingName, string[]> {
  const own = nodes.map(({ tags }) => new URLSearchParams(tags[TAG.settings]));
  const differing = new Map<SettingName, string[]>();
  for (const setting of SETTING_NAMES) {
    const digests = own.map((each) => each.get(setting));
    const values = cluster[setting];
    const common = values ? digestOf(values) : new Set(digests).size === 1 ? digests[0] : undefined;
    const names = nodes.filter((_, at) => digests[at] !== null && digests[at] !== common).map(({ name }) =>
      name
    );
    if (names.length > 0) differing.set(setting, names.sort());
  }
  return differing;
}
