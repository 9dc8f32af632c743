import assert from "node:assert/strict";
import { API_CA_FILE } from "../agent/api/tls/own_certificate.ts";
import { parseHac } from "../cli/parse/hac.ts";

const ROOT = new URL("../", import.meta.url).pathname;
const MONITORING = `${ROOT}examples/monitoring`;

Deno.test("examples: the hac.toml is valid", () => {
  const hac = parseHac(Deno.readTextFileSync(`${ROOT}examples/hac.toml`));
  assert.equal(hac.ref, "docker.io/library/nginx:1");
});

Deno.test("examples: dashboard and alerts use existing metrics", () => {
  const source = ["agent", "gossip"].map(sourceText).join("\n");
  const asked = new Set<string>();
  for (const { name } of Deno.readDirSync(MONITORING)) {
    const text = Deno.readTextFileSync(`${MONITORING}/${name}`);
    if (name.endsWith(".json")) JSON.parse(text);
    for (const [metric] of text.matchAll(/\b(?:hypercore|ibrl)_[a-z0-9_]+/g)) {
      asked.add(metric.replace(/_(?:bucket|count|sum)$/, ""));
    }
  }
  assert.ok(asked.size > 20);
  for (const metric of asked) {
    // The source registers gossip metrics without the prefix `hypercore_gossip_`.
    const names = [metric, metric.replace("hypercore_gossip_", "")];
    assert.ok(names.some((name) => source.includes(`"${name}"`)), metric);
  }
});

Deno.test("examples: Prometheus verifies all nodes with the cluster's CA file", () => {
  const text = Deno.readTextFileSync(`${MONITORING}/prometheus.yml`);
  assert.equal(/^ +ca_file: (.*)$/m.exec(text)?.[1], API_CA_FILE);
  assert.doesNotMatch(text, /insecure_skip_verify/);
});

function sourceText(directory: string): string {
  return [...Deno.readDirSync(`${ROOT}${directory}`)].map(({ name, isDirectory }) => {
    if (isDirectory) return sourceText(`${directory}/${name}`);
    return name.endsWith(".ts") && !name.endsWith("_test.ts")
      ? Deno.readTextFileSync(`${ROOT}${directory}/${name}`)
      : "";
  }).join("\n");
}
