import assert from "node:assert/strict";
import { TAG } from "../../cluster/core/tags.ts";
import type { SettingValues } from "../../config.ts";
import { NodeSettings } from "../../settings/mod.ts";
import { differingNodes } from "./differences.ts";

function differing(flags: SettingValues[], cluster: SettingValues = {}) {
  const nodes = flags.map((settings, at) => {
    const { ownDigests } = new NodeSettings({ settings, cluster: { respawn: true } });
    const tags = {
      [TAG.settings]: `${new URLSearchParams(ownDigests)}`,
    };
    return { name: `n${at + 1}`, tags };
  });
  return Object.fromEntries(differingNodes(nodes, cluster));
}

Deno.test("install's base URL differs only while the cluster has none", () => {
  const installed = { "cluster-base-url": ["localhost"] };
  assert.deepEqual(differing([{}, installed]), { "cluster-base-url": ["n2"] });
  assert.deepEqual(differing([installed, installed]), {});
  assert.deepEqual(differing([{}, installed], { "cluster-base-url": ["apps.test"] }), {});
});

Deno.test("a respawn flag that repeats the default is no difference", () => {
  const [on, off] = ["true", "false"].map((value) => ({ "respawn-on-node-failure": [value] }));
  assert.deepEqual(differing([on, {}]), {});
  assert.deepEqual(differing([on, {}, off]), { "respawn-on-node-failure": ["n3"] });
  assert.deepEqual(differing([on, {}], off), { "respawn-on-node-failure": ["n1"] });
});
