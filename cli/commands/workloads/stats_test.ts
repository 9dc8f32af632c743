import assert from "node:assert/strict";
import { serveFakeApi } from "../../testing/fake_api.ts";
import { runCli } from "../../testing/run_cli.ts";

Deno.test("stats shows the use between two measurements, the busiest workload first", async () => {
  let seconds = 0;
  let missing: Record<string, string> = { n3: "no answer" };
  const workload = (id: string, cpuUs: number) => ({
    id,
    node: "n1",
    clockUs: BigInt(seconds) * 1_000_000n,
    cpuUs: BigInt(cpuUs),
    memoryBytes: 1n << 20n,
    memoryLimitBytes: 64n << 20n,
    pids: 3,
  });
  await using api = await serveFakeApi({
    stats: {
      read({ ids }) {
        seconds++;
        // "restarted" has used 0.25 s since its restart.
        const all = [
          workload("calm", 7),
          workload("restarted", seconds === 1 ? 9_000_000 : 250_000),
          workload("busy", seconds * 1_500_000),
        ];
        return { workloads: all.filter(({ id }) => ids.length === 0 || ids.includes(id)), missing };
      },
    },
  });
  const at = ["--api", api.address];
  const once = await runCli(["stats", ...at]);
  assert.deepEqual(
    [once.code, once.err],
    [1, "hypercore: the workloads of node n3 could not be measured: no answer\n"],
  );
  assert.match(
    once.out,
    /^ID .*\nbusy +- +n1 +150\.0 +1\.0 MiB +64\.0 MiB .* 3\nrestarted .* 25\.0 .*\ncalm .* 0\.0 /,
  );
  missing = {};
  const json = await runCli(["stats", "busy", "--json", ...at]);
  assert.deepEqual(
    JSON.parse(json.out).map(({ id, cpuPercent }: Record<string, unknown>) => [id, cpuPercent]),
    [
      ["busy", 150],
    ],
  );
  let interrupt = () => {};
  let screens = 0;
  const live = await runCli(["stats", ...at], {
    terminal: true,
    onListen: (signal, raise) => {
      if (signal === "SIGINT") interrupt = raise;
    },
    onOut: () => {
      if (++screens === 2) interrupt();
    },
  });
  assert.deepEqual([live.code, live.out.split("\x1b[H").length], [0, 3]);
});
