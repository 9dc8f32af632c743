import assert from "node:assert/strict";
import { busyboxImage } from "../../support/images.ts";
import { findOn, LiveCluster, step } from "../../e2e/support/live_cluster.ts";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";

const image = busyboxImage();
const TAGGED = "test/web:1";
const BY_DIGEST = `test/web@${image.manifest.digest}`;
const EXAMPLES = new URL("../../../examples/policies/", import.meta.url).pathname;
const example = (name: string) => `${EXAMPLES}${name}.json`;

/** n1 receives the requests and is expensive; n2 is close and has a reputation; n3 is cheap and distant. */
const NODES = [
  { price: "0.06", reputation: "0.65", zone: "here" },
  { price: "0.03", reputation: "0.9", zone: "near" },
  { price: "0.01", reputation: "0.5", zone: "far" },
];
const NEAR = { delayMs: 20 };
const FAR = { delayMs: 130 };
/**
 * Timeout for an expected verdict, milliseconds; long, because packet loss during the start counts until 50
 * later probes are measured.
 */
const MEASURING_MS = 240_000;
/** Polling interval, milliseconds; long, because each command loads the machine. */
const PAUSE_MS = 2_000;

interface Verdict {
  name: string;
  admitted: boolean;
  score: number;
  violations: { rule: string; reason: string; advisory: boolean }[];
}

async function explain(agent: LiveAgent, policy: string, imageRef = TAGGED): Promise<Verdict[]> {
  const { out, err } = await agent.cli([
    "policy",
    "explain",
    policy,
    "--image",
    imageRef,
    "--mem",
    "64",
    "--json",
  ]);
  assert.notEqual(out, "", err);
  return JSON.parse(out).nodes;
}

/** Formats verdicts, best node first: `n2 yes`, `n3 rules.max_latency_ms,rules.max_price_per_gb`. */
function rows(verdicts: readonly Verdict[]): string[] {
  return verdicts.map(({ name, admitted, violations }) => {
    return `${name} ${admitted ? "yes" : violations.map(({ rule }) => rule).join()}`;
  });
}

/** Waits until `explain` predicts a node, then spawns there. Retries if measurements changed in between. */
async function placed(
  agent: LiveAgent,
  policy: string,
  expected: { on: string; says: (rows: string[]) => boolean; imageRef?: string; flags?: string[] },
): Promise<string> {
  const { on, says, imageRef = TAGGED, flags = [] } = expected;
  const endMs = performance.now() + MEASURING_MS;
  for (;;) {
    const verdicts = await explain(agent, policy, imageRef);
    const said = rows(verdicts);
    if (said[0] === `${on} yes` && says(said)) {
      const spawn = ["spawn", "--image", imageRef, "--mem", "64", "--policy", policy, "--json", ...flags];
      const { code, out, err } = await agent.cli(spawn);
      if (code === 0 && JSON.parse(out).node === on) return JSON.parse(out).id;
      const after = rows(await explain(agent, policy, imageRef));
      assert.notDeepEqual(after, said, `placed elsewhere than explained: ${out}${err}`);
    }
    if (performance.now() > endMs) throw new Error(`not placed on ${on}: ${JSON.stringify(verdicts)}`);
    await new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
  }
}

/** Returns the verdict on n3 once it is as expected; packet loss affects it for a while. */
async function verdictOnFar(
  agent: LiveAgent,
  policy: string,
  isExpected: (verdict: Verdict) => boolean,
): Promise<Verdict> {
  const endMs = performance.now() + MEASURING_MS;
  for (;;) {
    const verdicts = await explain(agent, policy);
    const far = verdicts.find(({ name }) => name === "n3");
    if (far !== undefined && isExpected(far)) return far;
    if (performance.now() > endMs) throw new Error(`n3 is not judged so: ${JSON.stringify(verdicts)}`);
    await new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
  }
}

const metric = (text: string, pattern: string) =>
  Number(new RegExp(`^${pattern} (\\S+)$`, "m").exec(text)?.[1] ?? 0);

Deno.test("each example policy selects the right one of three different nodes", async (t) => {
  await using cluster = await LiveCluster.start(3, {
    isUrgent: true,
    flags: ["--profile", "lan", "--proof-interval", "500ms"],
    flagsOf: (i) => [
      ...["--beacon-price", NODES[i].price, "--beacon-reputation", NODES[i].reputation],
      ...["--tag", `zone=${NODES[i].zone}`],
    ],
    cableOf: (i) => [undefined, NEAR, FAR][i],
  });
  const [n1, n2, n3] = cluster.agents;
  // Loads the images one after the other: a busy machine answers probes late, which counts as packet loss.
  for (const agent of cluster.agents) await agent.load(image, TAGGED);
  await n2.load(image, BY_DIGEST);
  const has = (said: string[], row: string) => said.includes(row);
  let onN2 = "";

  await step(t, "low-latency selects the requesting node at any price", async () => {
    await placed(n1, example("low-latency"), {
      on: "n1",
      says: (said) => said.some((row) => row.startsWith("n3 rules.max_latency_ms")),
    });
    const far = await verdictOnFar(n1, example("low-latency"), ({ violations }) => {
      return violations[0]?.rule === "rules.max_latency_ms";
    });
    const [, ms] = /^latency is ([\d.]+) ms, at most 80 ms is allowed$/.exec(far.violations[0].reason)!;
    assert.ok(Number(ms) >= 2 * FAR.delayMs, ms);
  });

  await step(
    t,
    "balanced: the near one; the other two are too dear, or too far",
    async () => {
      onN2 = await placed(n1, example("balanced"), {
        on: "n2",
        says: (said) => {
          return has(said, "n1 rules.max_price_per_gb") &&
            said.some((row) => row.startsWith("n3 rules.max_latency_ms"));
        },
      });
    },
  );

  await step(t, "cost-optimized selects the cheapest node at any distance", async () => {
    await placed(n1, example("cost-optimized"), {
      on: "n3",
      says: (said) => said[1] === "n2 yes" && said[2] === "n1 rules.max_price_per_gb",
    });
  });

  await step(
    t,
    "high-trust: the one with a record, by digest only, and its network is narrowed there",
    async () => {
      const refused = await n1.cli(["spawn", "--image", TAGGED, "--policy", example("high-trust")]);
      assert.match(
        refused.err,
        /Cannot place "test\/web:1": policy "high-trust" rejects it: permissions\.require_image_digest: /,
      );
      const id = await placed(n1, example("high-trust"), {
        on: "n2",
        imageRef: BY_DIGEST,
        says: (said) =>
          has(said, "n1 rules.min_reputation_score") && has(said, "n3 rules.min_reputation_score"),
      });
      const { stdout: rules } = await n2.host.run("nft", "list", "ruleset");
      assert.match(rules, /tcp dport \{ 53, 443 \}/);
      await cluster.until("n1 knows it", async () => await findOn(n1, id) !== undefined);
      await n1.ok("stop", id, "--grace", "0");
    },
  );

  await step(
    t,
    "permissive: any node will do, the best is preferred, and what it dislikes is logged and counted",
    async () => {
      await placed(n1, example("permissive"), {
        on: "n2",
        says: (said) => has(said, "n1 yes") && has(said, "n3 yes"),
      });
      const far = await verdictOnFar(n1, example("permissive"), ({ violations }) => {
        return violations.map(({ rule }) => rule).join() === "rules.max_latency_ms";
      });
      assert.equal(far.violations[0].advisory, true);
      const id = await n1.spawn(
        "--image",
        TAGGED,
        "--mem",
        "64",
        "--policy",
        example("permissive"),
        "--node",
        "n3",
      );
      await cluster.until("it is on n3", async () => (await n3.list()).some((each) => each.id === id));
      assert.match(await Deno.readTextFile(n1.logFile), /policy violated .*max_latency_ms.*n3/);
    },
  );

  await step(t, "without a suitable node one error contains every node's reason", async () => {
    const file = `${n1.dir}/nowhere.json`;
    const rules = { required_capabilities: ["quantum"], node_tags: { zone: ["here", "near"] } };
    await Deno.writeTextFile(file, JSON.stringify({ name: "nowhere", mode: "enforce", rules }));
    const { code, err } = await n1.cli(["spawn", "--image", TAGGED, "--policy", file]);
    assert.equal(code, 1);
    assert.match(
      err,
      /no node can run it \(n1, n2: policy "nowhere": rules\.required_capabilities: .*quantum/,
    );
    assert.match(err, /n3: policy "nowhere": .*rules\.node_tags\.zone: zone is "far", not one of here, near/);
  });

  await step(t, "a node with packet loss is replaced by the next best", async () => {
    await cluster.lan.slow(2, { ...FAR, lossPercent: 15 });
    await placed(n1, example("cost-optimized"), {
      on: "n2",
      says: (said) => has(said, "n3 rules.max_packet_loss") && has(said, "n1 rules.max_price_per_gb"),
    });
    await cluster.lan.slow(2, FAR);
  });

  await step(
    t,
    "proofs of the other node are verified, and the metrics of policies and proofs move",
    async () => {
      await cluster.until("the proofs verify from n1", async () => {
        const { out } = await n1.cli(["proof", "verify", onN2, "--json"]);
        return out !== "" && JSON.parse(out).result === "VALID";
      });
      const asking = await n1.metrics();
      for (const outcome of ["admitted", "refused"]) {
        assert.ok(metric(asking, `ibrl_policy_evaluations_total\\{outcome="${outcome}"\\}`) > 0, outcome);
      }
      assert.ok(metric(asking, "ibrl_policy_evaluation_latency_seconds_count") > 0);
      const violations = (rule: string, mode: string) =>
        metric(asking, `ibrl_policy_violations_total\\{rule="${rule}",mode="${mode}"\\}`);
      assert.ok(violations("rules.max_price_per_gb", "enforce") > 0);
      assert.ok(violations("rules.max_latency_ms", "permissive") > 0);
      assert.ok(metric(asking, 'ibrl_proof_verifications_total\\{result="VALID"\\}') > 0);
      const proving = await n2.metrics();
      for (const name of ["generation", "aggregation"]) {
        assert.ok(metric(proving, `ibrl_proof_${name}_latency_seconds_count`) > 0, name);
      }
    },
  );

  await step(t, "another node shows and exports the proofs, and detects a modified log", async () => {
    const verify = async (...args: string[]) =>
      JSON.parse((await n1.cli(["proof", "verify", "--json", ...args])).out);
    assert.ok(JSON.parse(await n1.ok("proof", "show", onN2, "--last", "9", "--json")).length > 0);
    const { nodeId } = JSON.parse(await n2.ok("node", "identity", "show", "--json"));
    const { node, verifiedBy } = await verify(onN2);
    assert.deepEqual([node, verifiedBy], [nodeId, "n1"]);
    await n1.ok("proof", "export", onN2, "--output", `${n1.dir}/proofs.jsonl`);
    assert.equal((await verify("--file", `${n1.dir}/proofs.jsonl`, "--node-id", nodeId)).result, "VALID");

    const path = `${n2.dataDir}/proofs/${onN2}.jsonl`;
    const text = await Deno.readTextFile(path);
    const at = text.indexOf('"pids":') + '"pids":'.length;
    {
      // Modifies the file in place, because the agent keeps appending to it.
      using file = await Deno.open(path, { write: true });
      await file.seek(at, Deno.SeekMode.Start);
      await file.write(new TextEncoder().encode(text[at] === "9" ? "8" : "9"));
    }
    const { result, badSeq } = await verify(onN2);
    assert.deepEqual([result, badSeq], ["INVALID", 1]);
  });
});
