import assert from "node:assert/strict";
import { runCli } from "../../cli/testing/run_cli.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { clientOf, startNodes } from "./nodes.ts";

Deno.test("a rollback drops an allow list only with consent", async () => {
  await using cluster = await startNodes(["n1"]);
  const [node] = cluster.nodes;
  node.engine.onExec = withoutShell();
  const apps = clientOf(node, AppService);
  for (const allow of [[], ["10.1.0.0/16"]]) {
    const routing = { port: 80, routes: [{ domain: "shop.test", allow }] };
    const template = { imageRef: "web:1", memory: 64, health: { test: ["CMD", "true"] }, routing };
    await Array.fromAsync(
      apps.deploy({ application: { name: "shop", services: [{ name: "web", template }] } }),
    );
  }
  const rollBack = async (flags: string[], expectedCode: number, answer?: string) => {
    const args = ["rollback", "shop", ...flags, "--api", `127.0.0.1:${node.running.apiAddress.port}`];
    const world = answer === undefined ? {} : { terminal: true, stdin: new Blob([`${answer}\n`]).stream() };
    const { code, out, err } = await runCli(args, world);
    assert.equal(code, expectedCode, out + err);
    return out + err;
  };
  const WEAKER = /the route shop.test of "web" would lose its allow list/;

  await assert.rejects(
    Array.fromAsync(apps.rollback({ application: "shop", acceptsLaterData: true })),
    WEAKER,
  );
  assert.match(await rollBack([], 2), WEAKER);
  assert.match(await rollBack([], 1, "n"), WEAKER);
  assert.match(await rollBack([], 0, "y"), /warning: the route shop.test/);
  assert.doesNotMatch(await rollBack(["2"], 0), WEAKER);
  assert.match(await rollBack(["1", "--yes"], 0), WEAKER);
});
