import assert from "node:assert/strict";
import { serveFakeApi } from "../../testing/fake_api.ts";
import { runCli } from "../../testing/run_cli.ts";

Deno.test("an agent that cannot remember --copies gets them in the templates", async () => {
  const dir = await Deno.makeTempDir();
  await using _removal = { [Symbol.asyncDispose]: () => Deno.remove(dir, { recursive: true }) };
  await Deno.writeTextFile(`${dir}/compose.yaml`, "services: {db: {image: db}}");
  for (const isOld of [true, false]) {
    let sent: number[] = [];
    await using api = await serveFakeApi({
      apps: {
        ...!isOld && { getProtection: () => ({}) },
        async *deploy({ application, copies }) {
          sent = [application!.services[0].template!.volumeCopies, copies];
          yield await Promise.resolve({ event: { case: "plan" as const, value: { revision: 1n } } });
        },
      },
    });
    const flags = ["-p", "shop", "--copies", "2", "--dry-run", "--api", api.address];
    const { err } = await runCli(["up", "-f", `${dir}/compose.yaml`, ...flags]);
    assert.deepEqual(sent, isOld ? [2, 0] : [0, 2], err);
    assert.equal(/too old to remember --copies/.test(err), isOld);
  }
});
