import assert from "node:assert/strict";
import { Code, ConnectError } from "@connectrpc/connect";
import { runCli } from "../../cli/testing/run_cli.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { until } from "../support/until.ts";
import { write } from "../support/write_file.ts";
import { DockerSite } from "./docker_site.ts";
import { startMountingNodes } from "./mounting_nodes.ts";
import { clientOf, isolate, untilRecordsAgree } from "./nodes.ts";

const healthcheck = { test: ["CMD", "true"], start_interval: "100ms" };

/** Writes a Compose file with a database that has a volume. */
function writeProject({ cwd, name }: DockerSite): void {
  const db = { image: `${name}:1`, healthcheck, volumes: ["data:/data"] };
  write(`${cwd}/compose.yaml`, JSON.stringify({ services: { db }, volumes: { data: {} } }));
}

Deno.test("a removal brings no old state back, and reports only what is true", async ({ step }) => {
  await using cluster = await startMountingNodes(["n1", "n2", "n3"]);
  const { nodes, nodes: [n1, n2, n3] } = cluster;
  const api = `127.0.0.1:${n1.running.apiAddress.port}`;

  /** Recovers a migration whose command died during the rollout. Returns the output, and Docker's calls. */
  async function recover(site: DockerSite, servedUntilMs: number) {
    const takeOver = { application: site.name, volumes: { names: [], slots: [] }, servedUntilMs };
    const stopped = { stages: [[{ id: "old", name: "db" }]], policies: [], stopping: [] };
    const none = {
      copies: [],
      images: [],
      covers: [],
      stoppedServices: [],
      liftedBarriers: [],
      departures: [],
    };
    const changes = { ...none, stoppedProjects: [stopped], takeOvers: [takeOver] };
    const env = { PATH: `${site.dir}/bin:/usr/bin:/bin` };
    const options = { api, dataDir: n1.dataDir };
    write(
      `${site.dir}/journal.json`,
      JSON.stringify({ applications: [site.name], options, env, changes }),
    );
    const { err } = await site.ok("node", "guard-deployment", `${site.dir}/journal`);
    return { err, calls: site.dockerCalls() };
  }

  await step("Docker stays stopped if the migrated application has served, and is gone", async () => {
    await using site = new DockerSite(cluster);
    writeProject(site);
    await site.ok("up", "--from-docker", "--yes");
    await Array.fromAsync(clientOf(n2, AppService).remove({ application: site.name }));
    const { err, calls } = await recover(site, 0);
    assert(!calls.includes("start old"), err);
    assert.match(err, /has served clients and was then taken down, so Docker stays stopped/);

    // A later migration that was never stored is undone.
    const { folders } = await clientOf(n1, AppService).getFolders({ application: site.name });
    assert((await recover(site, folders!.servedUntilMs)).calls.includes("start old"));
  });

  await step("an interrupted down -v keeps the home node", async () => {
    await using site = new DockerSite(cluster);
    writeProject(site);
    await site.ok("up", "--yes", "--no-from-docker");
    const { records, volumeRecords: { homes } } = n1.running;
    const before = homes.assigned(site.name);
    assert.equal(before?.node, "n1");
    const put = records.put.bind(records);
    {
      using _restore = { [Symbol.dispose]: () => void (records.put = put) };
      records.put = (key, ...rest) =>
        key === `app/${site.name}` ? Promise.reject(new Error("the agent has died")) : put(key, ...rest);
      assert.equal((await site.run("down", "-v")).code, 1);
    }
    assert.deepEqual(homes.assigned(site.name), before);
    await site.ok("down");
    assert.equal(homes.assigned(site.name)?.node, "n1");
    await site.ok("up", "--yes", "--no-from-docker");
    await site.ok("down", "-v");
    assert.equal(homes.assigned(site.name), undefined);
  });

  await step("down fails while a replica may still run on an unreachable node", async () => {
    const template = { imageRef: "web:1", health: { test: healthcheck.test }, constraints: ["node.name=n3"] };
    for (const name of ["whole", "part"]) {
      const application = { name, services: [{ name: "web", template }] };
      await Array.fromAsync(clientOf(n1, AppService).deploy({ application }));
    }
    await untilRecordsAgree(nodes);
    const heal = isolate(n3, [n1, n2]);
    const down = (name: string) => runCli(["down", name, "--api", api]);
    const downAgain = () => runCli(["-p", "whole", "down", "--api", api]);
    const results = await Promise.all(["whole", "part/web"].map(down));
    await untilRecordsAgree([n1, n2]);
    results.push(...await Promise.all([downAgain(), down("part/web")]));
    for (const { code, err } of results) {
      assert.equal(code, 1, err);
      assert.match(err, /node "n3" is unreachable, so "web" may still be running there/);
    }

    // The others may have completed a migration meanwhile, so the node that is cut off must not undo one.
    const undo = clientOf(n3, AppService).remove({ application: "whole", onlyIfWithheld: true });
    await assert.rejects(
      Array.fromAsync(undo),
      (error) => ConnectError.from(error).code === Code.Unavailable,
    );
    heal();
    await until("n3 has stopped the replicas", async () => (await n3.engine.list()).length === 0);
    await until("a repeated down succeeds", async () => (await downAgain()).code === 0);
  });

  await step("a repeated down succeeds once the unreachable node is declared lost", async () => {
    const template = { imageRef: "web:1", health: { test: healthcheck.test }, constraints: ["node.name=n3"] };
    const lifeOfN3 = () => n1.running.cluster.core.reads.presence(n3.identity.nodeId).life;
    await until("n3 is back", () => lifeOfN3() === "live");
    const application = { name: "last", services: [{ name: "web", template }] };
    await Array.fromAsync(clientOf(n1, AppService).deploy({ application }));
    await untilRecordsAgree(nodes);
    isolate(n3, [n1, n2]);
    await until("n3 has failed", () => lifeOfN3() === "failed");
    const down = async () => (await runCli(["-p", "last", "down", "--api", api])).code;
    assert.deepEqual([await down(), await down()], [1, 1]);
    const { code, err } = await runCli(["node", "lost", "n3", "--yes", "--api", api]);
    assert.equal(code, 0, err);
    await until("down succeeds", async () => await down() === 0);
  });
});
