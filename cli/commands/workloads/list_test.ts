import assert from "node:assert/strict";
import { Code, ConnectError } from "@connectrpc/connect";
import { type FakeApi, serveFakeApi } from "../../testing/fake_api.ts";
import { against } from "../../testing/against.ts";
import { runCli } from "../../testing/run_cli.ts";
import { portsText } from "./list.ts";

Deno.test("list prints a table, ids, or a JSON array", async () => {
  const cluster: FakeApi["cluster"] = {
    list: () => ({
      states: [{
        node: { id: "n1", ip: "" },
        workloads: [{
          id: "w1",
          status: "running",
          url: "http://w1.example.com",
          sourceRequest: {
            imageRef: "web:1",
            cores: 2,
            memory: 64,
            ports: { 80: 8080 },
            env: ["SECRET=x"],
          },
        }],
      }],
    }),
  };
  assert.match(
    (await against({ cluster }, ["list"])).out,
    /^ID +NAME .*\nw1 +- +web:1 +n1 +running +80:8080 /,
  );
  assert.equal((await against({ cluster }, ["ps", "-q"])).out, "w1\n");
  const { out } = await against({ cluster }, ["list", "--json"]);
  const [only, ...others] = JSON.parse(out);
  assert.deepEqual(
    [only.id, only.image, only.node, only.cpus, only.ports, others],
    ["w1", "web:1", "n1", 2, { 80: 8080 }, []],
  );
  assert.ok(!out.includes("SECRET"));
  assert.deepEqual(
    JSON.parse((await against({ cluster: { list: () => ({ states: [] }) } }, ["list", "--json"])).out),
    [],
  );
});

Deno.test("list shows why a workload has ended beside its status", async () => {
  const workloads = [
    { id: "w1", status: "failed", exitCode: 137, exitReason: "out of memory", reason: "out of memory" },
    { id: "w2", status: "running", exitReason: "unhealthy", restarts: 2 },
    { id: "w3", status: "backing-off", exitCode: 1, reason: "ended: exit code 1", reasonCode: "exited" },
    {
      id: "w7",
      status: "failed",
      exitCode: 1,
      reason: "Cannot start it: error 1",
      reasonCode: "cannot-start",
    },
    { id: "w8", status: "failed", exitCode: 1, reason: "it gave up" },
    { id: "w4", status: "backing-off", exitCode: 1, reason: "Cannot restart it: the disk is full" },
    { id: "w5", status: "unreachable", health: "healthy" },
  ] as const;
  const cluster: FakeApi["cluster"] = { list: () => ({ states: [{ workloads: [...workloads] }] }) };
  const { out } = await against({ cluster }, ["list"]);
  assert.match(out, /^w1 .* failed \(out of memory\) +- +0 .*\nw2 .* running +- +2 \(unhealthy\) /m);
  assert.match(out, /^w5 .* unreachable +- /m);
  assert.match(out, /^w7 .* failed +- +0 .*\nw8 .* failed \(1\) /m);
  assert.match(out, /^w3 .* backing-off \(1\) +- +0 .*\nw4 .* backing-off +- +0 /m);
});

Deno.test("list distinguishes versions of one image reference", async () => {
  const versions = [["w1", "web:1", "a"], ["w2", "web:1", "b"], ["w3", "db:1", "c"]];
  const workloads = versions.map(([id, imageRef, digit]) => ({
    id,
    sourceRequest: { imageRef, imageDigest: `sha256:${digit.repeat(64)}` },
  }));
  const cluster: FakeApi["cluster"] = { list: () => ({ states: [{ workloads }] }) };
  const lines = (await against({ cluster }, ["list"])).out.split("\n").slice(1, 4);
  assert.deepEqual(lines.map((line) => line.split(/ +/)[2]), [
    "web:1@aaaaaaaaaaaa",
    "web:1@bbbbbbbbbbbb",
    "db:1",
  ]);
  const { out } = await against({ cluster }, ["list", "--json"]);
  assert.equal(JSON.parse(out)[0].imageDigest, `sha256:${"a".repeat(64)}`);
});

Deno.test("stop takes the id as argument or by --id, and cluster stop is the same", async () => {
  const stopped: string[] = [];
  const cluster: FakeApi["cluster"] = {
    stop(request) {
      stopped.push(`${request.id} ${request.graceMs}`);
      return { id: "n1", ip: "" };
    },
  };
  assert.equal((await against({ cluster }, ["stop", "w1", "--grace", "9ms"])).out, "w1\n");
  assert.equal(
    (await against({ cluster }, ["stop", "--id", "w2", "--json"])).out,
    '{"id":"w2","node":"n1","removed":true}\n',
  );
  await using api = await serveFakeApi({ cluster });
  assert.equal((await runCli(["cluster", "stop", "w3", "--grpc-bind-addr", api.address])).code, 0);
  assert.deepEqual(stopped, ["w1 9", "w2 undefined", "w3 undefined"]);
});

Deno.test("stop continues with the other workloads if one cannot be stopped", async () => {
  const cluster: FakeApi["cluster"] = {
    stop({ id }) {
      if (id === "w1") throw new ConnectError("no such id", Code.NotFound);
      return { id: "n1", ip: "" };
    },
  };
  const ids = Array.from({ length: 40 }, (_, i) => `w${i + 1}`);
  const { code, out, err } = await against({ cluster }, ["stop", ...ids]);
  assert.deepEqual(
    [code, err],
    [1, 'hypercore: Cannot stop "w1": no such id\nStopped and removed 39 workloads.\n'],
  );
  assert.deepEqual(out.trimEnd().split("\n").sort(), ids.slice(1).sort());
});

Deno.test("info reports when workloads of failed nodes are rescheduled", async () => {
  const table: [rule: "majority" | "any", all: boolean, members: number, alive: number, text: RegExp][] = [
    [
      "majority",
      false,
      3,
      3,
      /^respawn +only replicas, while more than half of the members can be reached$/m,
    ],
    ["any", true, 2, 1, /^respawn +all workloads, even without a majority of the members$/m],
    ["majority", true, 3, 2, /^respawn +all workloads, while more than half of the members can be reached$/m],
    ["majority", true, 4, 2, /^respawn +all workloads, paused: 2 of 4 members can be reached/m],
    [
      "majority",
      true,
      2,
      2,
      /^respawn +all workloads, never with two members, .* unless --respawn-quorum is any$/m,
    ],
  ];
  for (const [respawn, respawnsAll, quorumMembers, quorumAlive, text] of table) {
    const node: FakeApi["node"] = { info: () => ({ respawn, respawnsAll, quorumMembers, quorumAlive }) };
    await using api = await serveFakeApi({ node });
    assert.match((await runCli(["node", "info", "--api", api.address])).out, text);
  }
});

Deno.test("consecutive ports are listed as a range", () => {
  const ports = { 80: 3000, 8000: 9000, 8001: 9001, 8002: 9002 };
  assert.equal(
    portsText({ ports, http2Ports: [8002], published: [] }),
    "80:3000,8000-8001:9000-9001,8002:9002/h2c",
  );
});
