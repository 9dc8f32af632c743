import assert from "node:assert/strict";
import { type FakeApi } from "../../testing/fake_api.ts";
import { against } from "../../testing/against.ts";
import { runCli } from "../../testing/run_cli.ts";

Deno.test("spawn sends its flags and prints id and URL", async () => {
  const seen: unknown[] = [];
  const workloads: FakeApi["workloads"] = {
    async *spawn(request) {
      const { imageRef, cores, milliCpus, memory, ports, env, name, args } = request;
      seen.push({ imageRef, cores, milliCpus, memory, ports, env, name, args });
      yield { event: { case: "step", value: "starting" } };
      yield { event: { case: "result", value: { id: "w1", url: "http://w1.example.com", node: "n1" } } };
    },
  };
  const flags = [
    "spawn",
    "--image-ref",
    "web:1",
    "--cpu",
    "1.5",
    "--mem",
    "1g",
    "--ports",
    "443:8080",
    "--env",
    "A=b,c",
    "--env",
    "D=",
  ];
  const plain = await against({ workloads }, [...flags, "--name", "web", "--", "-v", "x"]);
  assert.deepEqual(plain, { code: 0, out: "w1\nhttp://w1.example.com\n", err: "" });
  assert.deepEqual(seen, [{
    imageRef: "web:1",
    cores: 2,
    milliCpus: 1500,
    memory: 1024,
    ports: { 443: 8080 },
    env: ["A=b,c", "D="],
    name: "web",
    args: ["-v", "x"],
  }]);
  await against({ workloads }, ["spawn", "db:1", "--name", "db", "--", "-v"]);
  assert.partialDeepStrictEqual(seen[1], { imageRef: "db:1", name: "db", args: ["-v"] });
  const json = await against({ workloads }, [...flags, "--json"]);
  assert.deepEqual(JSON.parse(json.out), { id: "w1", url: "http://w1.example.com", node: "n1" });
});

Deno.test("spawn sends domains and timeouts, and warns about non-HTTP ports", async () => {
  const workloads: FakeApi["workloads"] = {
    async *spawn({ domains, responseTimeoutMs, idleTimeoutMs, sleepAfterMs }) {
      const url = [domains, responseTimeoutMs, idleTimeoutMs, sleepAfterMs].join(" ");
      yield { event: { case: "result", value: { id: "w1", url, node: "n1" } } };
    },
  };
  const flags = [
    "--domain",
    "Münster.example",
    "--domain",
    "b.org.",
    "--response-timeout",
    "2m",
    "--idle-timeout",
    "5s",
    "--sleep-after",
    "10m",
  ];
  const { out, err } = await against({ workloads }, [
    ...["spawn", "--image", "a", ...flags, "--ports", "5432:5432,80:6379,3306:8080"],
  ]);
  assert.equal(out, "w1\nxn--mnster-3ya.example,b.org 120000 5000 600000\n");
  assert.match(
    err,
    /^warning: --ports 80:6379 serves HTTP only; Redis clients need --publish 80:6379$/m,
  );
  assert.match(err, /^warning: --ports 5432:5432 serves HTTP only; PostgreSQL clients/m);
  assert.equal(err.trim().split("\n").length, 2);
  assert.match(
    (await runCli(["spawn", "--domain", "10.0.0.1"])).err,
    /"10.0.0.1": an IP address is not a host name/,
  );
  assert.match(
    (await runCli(["spawn", "--idle-timeout", "1ms"])).err,
    /"1ms" is not between 1000ms and 24h/,
  );
  assert.match((await runCli(["agent", "--trusted-proxy", "lb"])).err, /"lb" is not an IP network/);
  assert.match((await runCli(["agent", "--dns", "::1"])).err, /"::1" is not an IPv4 address/);
  const servers = ["1", "2", "3", "4"].flatMap((last) => ["--dns", `10.0.0.${last}`]);
  assert.match((await runCli(["agent", ...servers])).err, /--dns: at most 3 name servers/);
});

Deno.test("spawn without ports prints the id alone", async () => {
  const workloads: FakeApi["workloads"] = {
    async *spawn() {
      yield { event: { case: "result", value: { id: "w1", url: "", node: "n1" } } };
    },
  };
  assert.equal((await against({ workloads }, ["spawn", "--image", "a"])).out, "w1\n");
});

Deno.test("spawn --dry-run prints the node that would run the workload", async () => {
  const workloads: FakeApi["workloads"] = {
    async *spawn() {
      yield { event: { case: "result", value: { id: "", url: "", node: "n1" } } };
    },
  };
  assert.equal((await against({ workloads }, ["spawn", "--image", "a", "--dry-run"])).out, "n1\n");
});

Deno.test("spawn shows progress on a terminal only, and erases it", async () => {
  const workloads: FakeApi["workloads"] = {
    async *spawn() {
      const progress = {
        digest: "sha256:0123456789abcdef",
        status: "downloading" as const,
        bytes: 1024n,
        totalBytes: 2048n,
        bytesPerSecond: 512n,
      };
      yield { event: { case: "pull", value: progress } };
      yield { event: { case: "result", value: { id: "w1", url: "u" } } };
    },
  };
  const terminal = await against({ workloads }, ["spawn", "--image", "a"], { terminal: true });
  assert.match(terminal.err, /0123456789ab {2}downloading 1\.0 KiB \/ 2\.0 KiB {2}512 B\/s/);
  assert.ok(terminal.err.endsWith("\x1b[1A\x1b[J"));
  assert.equal((await against({ workloads }, ["spawn", "--image", "a"])).err, "");
});

Deno.test("a schedule is created by spawn, and listed with its next and last run", async () => {
  const received: unknown[] = [];
  const api: FakeApi = {
    schedules: {
      create({ cron, timeZone, request }) {
        received.push([cron, timeZone, request?.imageRef, request?.args]);
        return { id: "0123456789ab", nextRunMs: 1_800_000_000_000n };
      },
    },
    cluster: {
      list: () => ({
        states: [{
          node: {},
          workloads: [{
            id: "0123456789ab",
            status: "scheduled",
            schedule: {
              nextRunMs: 1_800_000_000_000n,
              lastRunMs: 1n,
              lastStatus: "missed",
              lastProblem: "full",
            },
          }],
        }],
      }),
    },
  };
  const args = ["spawn", "--image", "a", "--schedule", "0 8 * * *", "--time-zone", "Asia/Tokyo", "--", "x"];
  assert.equal((await against(api, args)).out, "0123456789ab\n");
  assert.deepEqual(received, [["0 8 * * *", "Asia/Tokyo", "a", ["x"]]]);
  assert.match((await against(api, ["list"])).out, /next run 2027-01-15 08:00 UTC, last missed/);
  const [{ schedule }] = JSON.parse((await against(api, ["list", "--json"])).out);
  assert.equal(schedule.lastProblem, "full");
  assert.equal((await against(api, ["spawn", "--image", "a", "--time-zone", "UTC"])).code, 2);
});
