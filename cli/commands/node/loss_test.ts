import assert from "node:assert/strict";
import { WARNING_HEADER } from "../../../agent/rpc/warning_header.ts";
import { against } from "../../testing/against.ts";
import { serveFakeApi } from "../../testing/fake_api.ts";
import { type CliWorld, runCli } from "../../testing/run_cli.ts";

const OK = { status: "ok" as const, topic: "node" as const, subject: "n1", text: "fine" };
const LOST = {
  status: "critical" as const,
  topic: "application" as const,
  subject: "shop",
  text: "bad",
  remedy: "act",
  outcome: "lost" as const,
  isForecast: true,
};

Deno.test("check exits as a monitoring plugin does, and shortens many similar lines", async () => {
  const check = (findings: object[], ...args: string[]) =>
    against({ loss: { check: () => ({ findings }) } }, ["check", ...args]);
  assert.deepEqual(await check([LOST, OK]), {
    code: 2,
    out: [
      "CRITICAL: Nothing has failed, but the cluster is not prepared for the loss of a node.",
      "",
      "Forecast (critical): Application shop: bad.",
      "  Fix: Act.",
      "",
      "Add --all to see forecasts and details.\n",
    ].join("\n"),
    err: "",
  });
  assert.equal((await check([{ ...OK, status: "warning" }])).code, 1);
  assert.deepEqual(JSON.parse((await check([LOST], "--json")).out), { status: "critical", findings: [LOST] });
  const many = Array.from(
    { length: 1_000 },
    (_, at) => ({ ...OK, topic: "disk", status: "warning", text: `low ${at}` }),
  );
  const { code, out } = await check(many);
  assert.deepEqual([code, out.match(/^Warning: /gm)!.length], [1, 10]);
  assert.match(out, /Add --all to see 990 more/);
  assert.equal((await check(many, "--all")).out.match(/^Warning: /gm)!.length, 1_000);
  assert.equal((await check([], "--wrong")).code, 3);
  assert.equal((await against({ loss: { check: undefined } }, ["check"])).code, 3);
});

const ANSWERS = { running: { text: "Running." }, data: { text: "Data." }, backup: { text: "Backup." } };

Deno.test("the plan of node remove begins with the three answers", async () => {
  const obstacles: string[] = [];
  await using api = await serveFakeApi({
    loss: { listFindings: () => ({ answers: ANSWERS }) },
    removal: { planRemoval: () => ({ changes: ["db moves"], obstacles }) },
  });
  const remove = () => runCli(["node", "remove", "n3", "--dry-run", "--api", api.address]);
  assert.equal((await remove()).out, "Running.\nData.\nBackup.\n\nThe plan:\n  db moves\n");
  obstacles.push("db cannot move");
  const { code, err } = await remove();
  assert.equal(code, 1);
  assert.match(
    err,
    /^Running\.\nData\.\nBackup\.\n\nThese problems block the removal:\n {2}db cannot move\n/,
  );
});

Deno.test("node lost prints its plan, and changes nothing without a confirmation", async () => {
  const declared: unknown[] = [];
  let failed = false;
  await using api = await serveFakeApi({
    loss: {
      listFindings: () => ({ answers: ANSWERS }),
      planLoss: () => ({
        nodes: [{ id: "id3", name: "n3" }],
        overridesMajority: true,
        volumes: [{ id: "a", name: "pg", restoreAtMs: 1_000n }, { id: "b", name: "tmp" }],
        workloads: [{ name: "db" }, { name: "old", obstacle: "why" }],
      }),
      async *declareLost({ nodes, goneVolumeIds }) {
        declared.push([nodes, goneVolumeIds]);
        yield { text: "a step", failed };
      },
    },
  });
  const lost = (flags: string[], world?: CliWorld) =>
    runCli(["node", "lost", "n3", "--api", api.address, ...flags], world);
  const typing = (text: string) => ({ terminal: true, stdin: new Blob([text]).stream() });
  const planned = await lost(["--dry-run"]);
  for (
    const part of [
      /^Running\.\nData\.\nBackup\.\n\nThe plan LOSES DATA of the volumes pg, tmp:\n/,
      /pg is restored as of 1970-01-01T00:00:01/,
      /tmp is GONE/,
      /db starts again/,
      /old does NOT start again: why/,
      /switched off/,
    ]
  ) {
    assert.match(planned.out, part);
  }
  const unasked = await lost([], { env: { HYPERCORE_YES: "true" } });
  assert.deepEqual([unasked.code, /no terminal to ask; --yes/.test(unasked.err)], [2, true]);
  assert.equal((await lost([], typing("\n"))).code, 1);
  assert.deepEqual(declared, []);
  assert.equal((await lost([], typing("y\n"))).out, `${planned.out}a step\n`);
  assert.deepEqual(declared, [[["id3"], ["b"]]]);
  failed = true;
  const { code, err, out } = await lost(["--yes", "--json"]);
  assert.deepEqual([code, JSON.parse(out).steps], [1, [{ text: "a step", failed }]]);
  assert.match(err, /run the command again/);
});

Deno.test("deploy prints the agent's warning, and what the death of a node would do", async () => {
  const file = await Deno.makeTempFile({ suffix: ".yaml" });
  await using stack = new AsyncDisposableStack();
  stack.defer(() => Deno.remove(file));
  await Deno.writeTextFile(file, "services: {web: {image: nginx}}");
  const { code, err } = await against({
    apps: {
      async *deploy(_request, { responseHeader }) {
        responseHeader.set(WARNING_HEADER, "no majority");
        yield { event: { case: "outcome", value: {} } };
      },
    },
    loss: { check: ({ application }) => ({ findings: application === "shop" ? [LOST] : [] }) },
  }, ["deploy", "-f", file, "-p", "shop"]);
  assert.equal(code, 0);
  assert.match(err, /^warning: no majority\nwarning: bad. Fix: act\n--verbose also shows .*\n$/);
});
