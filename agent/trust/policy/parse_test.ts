import assert from "node:assert/strict";
import { MAX_POLICY_BYTES, MAX_POLICY_DEPTH, MAX_PROBLEMS, PolicyError } from "./policy.ts";
import { PolicyParser } from "./parse.ts";
import { newSigner } from "../../../tests/support/signatures.ts";

const parser = new PolicyParser();
const PRIVATE_KEY = newSigner().privateKey.export({ type: "pkcs8", format: "pem" });

function problems(text: string): PolicyError {
  try {
    parser.parse(text, "p.json");
  } catch (error) {
    assert.ok(error instanceof PolicyError, String(error));
    return error;
  }
  throw new assert.AssertionError({ message: "the policy was taken" });
}

const lines = (...body: string[]) => `{\n  "name": "a",\n  "mode": "enforce",\n${body.join("\n")}\n}\n`;

const bad: [string, string, RegExp][] = [
  [
    "a word for a number",
    lines('  "rules": {', '    "max_latency_ms": "fast"', "  }"),
    /^Cannot use policy "p\.json": line 5, rules\.max_latency_ms: must be a number$/,
  ],
  [
    "a misspelt key",
    lines('  "rules": {', '    "max_latancy_ms": 5', "  }"),
    /line 5, rules\.max_latancy_ms: is not a known key; did you mean max_latency_ms\?$/,
  ],
  ["an unknown key", lines('  "colour": "red"'), /line 4, colour: is not a known key$/],
  [
    "an unknown key deep inside",
    lines('  "network": {', '    "egress": [{', '      "cidrr": "10.0.0.0/8"', "    }]", "  }"),
    /line 6, network\.egress\[0\]\.cidrr: is not a known key; did you mean cidr\?/,
  ],
  ["an unknown mode", '{"name":"a","mode":"strict"}', /line 1, mode: must be "enforce" or "permissive"/],
  ["no mode", '{"name":"a"}', /line 1: the policy has no mode/],
  ["no name", '{"mode":"enforce"}', /has no name/],
  ["an empty name", '{"name":"","mode":"enforce"}', /name: must be 1 to 128 of letters/],
  ["a list", "[]", /line 1: must be an object/],
  ["a reputation over 1", lines('  "rules": {"min_reputation_score": 1.5}'), /must be at most 1/],
  ["a negative latency", lines('  "rules": {"max_latency_ms": -1}'), /must be at least 0/],
  ["half a queue", lines('  "rules": {"max_queue_depth": 1.5}'), /must be a whole number/],
  ["an infinite price", lines('  "rules": {"max_price_per_gb": 1e999}'), /max_price_per_gb: must be/],
  ["a selector of nothing", lines('  "rules": {"not_beside": [{}]}'), /not_beside\[0\]: must not be empty/],
  [
    "a port of words",
    lines('  "permissions": {"allowed_host_ports": ["http"]}'),
    /allowed_host_ports\[0\]: must be a port from 1 to 65535/,
  ],
  [
    "a port over 65535",
    lines('  "permissions": {"allowed_host_ports": ["80-99999"]}'),
    /allowed_host_ports\[0\]: must be a port from 1 to 65535, or a range/,
  ],
  [
    "a port range backwards",
    lines('  "network": {"ingress_ports": ["90-80"]}'),
    /network\.ingress_ports\[0\]: must be a port/,
  ],
  [
    "a network with host bits",
    lines('  "network": {"egress": [', '    {"cidr": "10.0.0.1/8"}', "  ]}"),
    /line 5, network\.egress\[0\]\.cidr: it has host bits; did you mean 10\.0\.0\.0\/8\?/,
  ],
  ["a name as a network", lines('  "network": {"egress": [{"cidr": "example.com"}]}'), /must be a network/],
  [
    "IPv6 host bits",
    lines('  "network": {"egress": [{"cidr": "2001:DB8::1/32"}]}'),
    /did you mean 2001:db8::\/32/,
  ],
  ["NAT64", lines('  "network": {"egress": [{"cidr": "64:ff9b::1.2.3.4"}]}'), /stands for IPv4 addresses/],
  [
    "ports of icmp",
    lines('  "network": {"egress": [{"protocol": "icmp", "ports": [1]}]}'),
    /egress\[0\]\.ports: icmp has no ports/,
  ],
  [
    "a quota of nothing",
    lines('  "permissions": {"quotas": [{"label": "a", "value": "b"}]}'),
    /quotas\[0\]: must set at least one maximum/,
  ],
  [
    "a tagged repository",
    lines('  "permissions": {"required_image_digests": {"web:1": "sha256:' + "0".repeat(64) + '"}}'),
    /required_image_digests\.web:1: must name a repository/,
  ],
  [
    "a short digest",
    lines('  "permissions": {"required_image_digests": {"web": "sha256:12"}}'),
    /required_image_digests\.web: must be sha256:/,
  ],
  [
    "a signature of a tag",
    lines('  "permissions": {"required_signatures": {"web:1": {"a": ""}}}'),
    /required_signatures\.web:1: must name a repository/,
  ],
  [
    "a private key",
    lines(`  "permissions": {"required_signatures": {"web": {"release": ${JSON.stringify(PRIVATE_KEY)}}}}`),
    /required_signatures\.web\.release: must be an ECDSA or RSA public key in PEM/,
  ],
  [
    "signatures without a key",
    lines('  "permissions": {"required_signatures": {"web": {}}}'),
    /required_signatures\.web: must not be empty/,
  ],
  [
    "a label of spaces",
    lines('  "permissions": {"required_labels": ["a b"]}'),
    /required_labels\[0\]: must be a label's key/,
  ],
  ["a key twice", '{\n"name":"a",\n"mode":"enforce",\n"mode":"permissive"}', /line 4, mode: is listed twice/],
  [
    "a prototype",
    '{"name":"a","mode":"enforce","__proto__":{}}',
    /line 1, __proto__: is not allowed as a key/,
  ],
  [
    "a prototype as a tag",
    lines('  "rules": {"node_tags": {"__proto__": "x"}}'),
    /__proto__: is not allowed as a key/,
  ],
  [
    "a comma too many",
    '{"name":"a",\n"mode":"enforce",\n}',
    /line 3: it is not valid JSON: unexpected token/,
  ],
  [
    "a URL as a domain",
    lines('  "network": {"egress": [{"domain": "https://a.test"}]}'),
    /egress\[0\]\.domain: must be a domain/,
  ],
  [
    "a domain with a network",
    lines('  "network": {"egress": [{"domain": "a.test", "cidr": "10.0.0.0/8"}]}'),
    /has both cidr and domain/,
  ],
  [
    "a domain beside all name servers",
    lines('  "network": {"egress": [{"domain": "a.test"}, {"ports": [53]}]}'),
    /egress\[1\]: opens every name server/,
  ],
  ["no end", '{"name":"a"', /line 1: it is not valid JSON: unexpected end/],
  ["nothing", "", /not valid JSON/],
  ["a comment", "// hi\n{}", /line 1: it is not valid JSON/],
  ["a raw control character in a string", '{"name":"a\u0001"}', /not valid JSON/],
  [
    "half a character",
    '{"name":"a","mode":"enforce","description":"\\ud800"}',
    /description: holds half a surrogate/,
  ],
  ["half a character in a key", '{"name":"a","mode":"enforce","\\ud800":1}', /holds half a surrogate/],
  ["too deep a nest", "[".repeat(100_000), new RegExp(`nested deeper than ${MAX_POLICY_DEPTH}`)],
  ["too much", " ".repeat(MAX_POLICY_BYTES + 1), /has 262145 bytes, the limit is 262144/],
  [
    "too long a list",
    lines(`  "rules": {"nodes": [${Array(257).fill('"n"').join(",")}]}`),
    /rules\.nodes: has more than 256 entries/,
  ],
];
for (const [what, text, message] of bad) {
  Deno.test(`a policy with ${what} is refused with line and key`, () => {
    assert.match(problems(text).message, message);
  });
}

Deno.test("a file with U+FFFD is refused, but a stored policy with it stays valid", () => {
  const text = lines('"description": "\uFFFD"');
  assert.throws(() => parser.parseFile(text, "p.json"), /line 4\b.*not valid UTF-8/);
  assert.equal(parser.parse(text, "of the request").text, text);
});

Deno.test("problems are reported in line order, with a count in the message", () => {
  const error = problems(
    lines('  "rules": {', '    "max_jitter_ms": "x",', '    "nodes": 1', "  },", '  "x": 1'),
  );
  assert.deepEqual(error.problems.map(({ line, path }) => `${line} ${path}`), [
    "5 rules.max_jitter_ms",
    "6 rules.nodes",
    "8 x",
  ]);
  assert.match(error.message, /line 5, .* \(and 2 more\)$/);
});

Deno.test("the number of reported problems is bounded", () => {
  const keys = Array.from({ length: MAX_PROBLEMS + 5 }, (_, i) => `"k${i}":1`).join();
  assert.equal(problems(`{"name":"a","mode":"enforce",${keys}}`).problems.length, MAX_PROBLEMS);
});

Deno.test("the example policies are valid and match their names", async () => {
  const directory = new URL("../../../examples/policies/", import.meta.url);
  const names = (await Array.fromAsync(Deno.readDir(directory))).map(({ name }) => name).sort();
  assert.deepEqual(names, [
    "balanced.json",
    "cost-optimized.json",
    "high-trust.json",
    "low-latency.json",
    "permissive.json",
    "untrusted-images.json",
  ]);
  for (const name of names) {
    const { policy, notes } = parser.parse(await Deno.readTextFile(new URL(name, directory)), name);
    assert.equal(`${policy.name}.json`, name);
    assert.deepEqual(notes, []);
    assert.equal(policy.mode, policy.name === "permissive" ? "permissive" : "enforce");
  }
});

Deno.test("a policy file of the upstream program is accepted, zeros mean no limit", () => {
  const { policy, notes } = parser.parse(
    JSON.stringify({
      name: "old",
      description: "d",
      mode: "enforce",
      rules: {
        required_capabilities: ["gpu"],
        max_latency_ms: 0,
        max_price_per_gb: 0.02,
        min_reputation_score: 0.7,
        max_queue_depth: 100,
        max_packet_loss: 2.5,
        max_jitter_ms: 30,
        prefer_low_latency: true,
        prefer_low_price: true,
        prefer_high_reputation: true,
      },
      scoring: { latency_weight: 0, price_weight: 0, reputation_weight: 0, queue_weight: 0 },
    }),
    "old.json",
  );
  assert.equal(policy.rules.maxLatencyMs, undefined);
  assert.equal(policy.rules.maxPacketLoss, 2.5);
  assert.deepEqual(policy.rules.requiredCapabilities, ["gpu"]);
  assert.deepEqual(notes, ["rules.max_latency_ms is 0, which means no limit"]);
});

Deno.test("a policy id depends on the content, not on the layout", () => {
  const id = (text: string) => parser.parse(text, "p").policy.id;
  const same = id('{"name":"a","mode":"enforce"}');
  assert.match(same, /^sha256:[0-9a-f]{64}$/);
  assert.equal(id('{\n "mode": "enforce", "name": "a" }'), same);
  assert.notEqual(id('{"name":"a","mode":"permissive"}'), same);
});

Deno.test("probably unintended rules produce warnings", () => {
  const notes = (body: unknown) =>
    parser.parse(JSON.stringify({ name: "a", mode: "enforce", ...body as object }), "p").notes;
  assert.match(notes({ mode: "permissive", network: { egress: [] } })[0], /network is not enforced/);
  assert.match(notes({ network: { egress: [{ ports: [443] }] } })[0], /no entry for DNS/);
  assert.deepEqual(notes({ network: { egress: [{ ports: ["50-60"] }] } }), []);
  assert.deepEqual(notes({ network: { egress: [] } }), []);
  assert.deepEqual(notes({ network: { egress: [{ domain: "a.test", ports: [443] }] } }), []);
});
