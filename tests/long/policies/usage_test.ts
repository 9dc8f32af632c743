import assert from "node:assert/strict";
import type { GetUsageResponse } from "../../../proto/gen/hypercore/v1/usage_pb.ts";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import {
  hasFailedInGossip,
  type ListedWorkload,
  listOn,
  LiveCluster,
  step,
} from "../../e2e/support/live_cluster.ts";
import { busyboxImage } from "../../support/images.ts";
import { BURN, BURN_S } from "./burn.ts";
import { verifyByHand } from "./by_hand.ts";

const IMAGE = "test/burner:1";
const TOLERANCE = 0.05;

function composeFile(version: number): string {
  return JSON.stringify({
    services: {
      web: {
        image: IMAGE,
        environment: { VERSION: String(version) },
        ports: ["8080"],
        restart: "always",
        cpus: 1,
        mem_limit: "64m",
        "x-hypercore": { sleep_after: "3s" },
      },
    },
  });
}

Deno.test("usage has the CPU time across a deploy, a move, a sleep and a node's death", async (t) => {
  await using cluster = await LiveCluster.start(3, { flags: ["--profile", "lan", "--proof-interval", "1s"] });
  for (const agent of cluster.agents) await agent.load(busyboxImage(), IMAGE);
  let [asked] = cluster.agents;
  let burntS = 0;
  const asleep = async (): Promise<ListedWorkload> => {
    await cluster.until("the only replica sleeps", async () => {
      return (await listOn(asked)).map(({ status }) => status).join() === "sleeping";
    });
    return (await listOn(asked))[0];
  };
  const deploy = async (version: number) => {
    await Deno.writeTextFile(`${asked.dir}/compose.yaml`, composeFile(version));
    await asked.ok("deploy", "--yes", "-p", "shop", "-f", `${asked.dir}/compose.yaml`);
  };
  const usage = async (): Promise<GetUsageResponse> =>
    JSON.parse(await asked.ok("usage", "shop", "--since", "1d", "--json"));
  const burn = async () => {
    await asked.ok("exec", "shop/web", "sh", "-c", BURN);
    burntS += BURN_S;
  };
  const assertNear = ({ usage: [{ cpuSeconds }] }: GetUsageResponse) => {
    console.log(`${cpuSeconds} s reported, ${burntS} s burnt`);
    assert(Math.abs(cpuSeconds - burntS) <= TOLERANCE * burntS);
  };

  await step(t, "a deploy replaces the replica", async () => {
    await deploy(1);
    await burn();
    await deploy(2);
    await burn();
  });

  await step(t, "the replica moves, sleeps and wakes", async () => {
    const before = await asleep();
    await asked.ok("move", before.id, "--min-uptime", "1s");
    await cluster.until(
      "it has moved",
      async () => (await listOn(asked)).every(({ node }) => node !== before.node),
    );
    await burn();
    await asleep();
    await burn();
    await asleep();
    const report = await usage();
    assertNear(report);
    assert.deepEqual(report.gaps, []);
    const { cpuUs } = JSON.parse(await asked.ok("proof", "verify", "shop/web", "--json"));
    assert(Math.abs(cpuUs / 1e6 - burntS) <= TOLERANCE * burntS, `the proofs have ${cpuUs} microseconds`);
  });

  await step(t, "its node dies, and the gap is named", async () => {
    const { node } = await asleep();
    const dying = cluster.agents.find(({ name }) => name === node)!;
    const others = cluster.agents.filter((agent) => agent !== dying);
    [asked] = others;
    const burntMs = Date.now();
    await cluster.until("another node has a copy of its sums", () => hasCopy(others, { of: dying, burntMs }));
    await dying.killMachine();
    await cluster.until("the death is known", () => hasFailedInGossip(asked, node));
    await cluster.until("the replica has failed over", async () => {
      return (await listOn(asked)).some((each) => each.node !== node && each.status !== "starting");
    });
    await burn();
    await cluster.until(
      "it sleeps",
      async () => (await listOn(asked)).some(({ status }) => status === "sleeping"),
    );
    const report = await usage();
    assertNear(report);
    assert.deepEqual(report.gaps.map((gap) => gap.node), [node]);
    assert(report.gaps[0].sinceMs >= burntMs, "the gap has none of the burnt time");
    const proofs = await asked.cli(["proof", "verify", "shop/web"]);
    assert.match(proofs.out, new RegExp(`^INCOMPLETE: .*node "${node}" did not send its proofs`));
  });

  await t.step("the export has the same total, and a changed byte fails both verifiers", async () => {
    const path = `${asked.dir}/usage.jsonl`;
    await asked.ok("usage", "shop", "--since", "1d", "--export", path);
    const verify = async () => JSON.parse((await asked.cli(["proof", "verify", path, "--json"])).out);
    const file = await Deno.readFile(path);
    const verified = await verify();
    assert.deepEqual([verified.result, verified.gaps.length], ["INCOMPLETE", 1]);
    assertNear(verified);
    assert.match((await verifyByHand(file)).out, /^INCOMPLETE/m);
    const at = new TextDecoder().decode(file).lastIndexOf('"cpu_us":[') + '"cpu_us":['.length;
    const changed = file.with(at, file[at] === 0x39 ? 0x38 : file[at] + 1);
    await Deno.writeFile(path, changed);
    assert.equal((await verify()).result, "INVALID");
    assert.match((await verifyByHand(changed)).out, /^INVALID/);
  });
});

/** Reports whether one of the agents stores the sums of a node that include all of its proofs until `burntMs`. */
async function hasCopy(
  agents: LiveAgent[],
  { of, burntMs }: { of: LiveAgent; burntMs: number },
): Promise<boolean> {
  for (const { dataDir } of agents) {
    for await (const { name } of Deno.readDir(`${dataDir}/usage`)) {
      if (!name.endsWith(".jsonl")) continue;
      const { day } = JSON.parse((await Deno.readTextFile(`${dataDir}/usage/${name}`)).split("\n")[0]);
      if (day.nodeName === of.name && day.countedMs >= burntMs) return true;
    }
  }
  return false;
}
