import assert from "node:assert/strict";
import { PROTOCOL_VERSION } from "../../../agent/cluster/core/tags.ts";
import { serveFakeApi } from "../../testing/fake_api.ts";
import { runCli } from "../../testing/run_cli.ts";

const N1 = {
  name: "n1",
  id: "1",
  status: "alive" as "alive" | "failed",
  verified: true,
  isSelf: true,
  tags: { hc: PROTOCOL_VERSION },
};

/** Returns the error for a cluster with a second member. Any attempt to reach a node would end with another one. */
async function refusal(second: Partial<typeof N1>, down: { name: string }[] = []): Promise<string> {
  await using api = await serveFakeApi({
    admin: { members: () => ({ members: [N1, { ...N1, name: "n2", id: "2", isSelf: false, ...second }] }) },
    loss: { getOutage: () => ({ nodes: down }) },
    volumes: { list: () => ({}) },
  });
  const { code, out, err } = await runCli(["upgrade", "--all", "--binary", "new", "--api", api.address]);
  assert.deepEqual([code, out], [1, ""]);
  return err;
}

Deno.test("upgrade --all refuses a node that is too old, and says how to get its data", async () => {
  assert.match(await refusal({ tags: { hc: "3" } }), /cannot read the data of n2; .*volume export/);
});

Deno.test("upgrade --all refuses a dead node, and a stranger in gossip", async () => {
  assert.match(
    await refusal({ status: "failed" }, [{ name: "n2" }]),
    /n2 is unreachable; nothing was changed/,
  );
  assert.match(await refusal({ verified: false }), /n2 takes part in gossip, but is not known as a member/);
});

Deno.test("flags for other machines do not upgrade this one", async () => {
  for (const flag of ["--api", "--ssh", "--ssh-user"]) {
    const { code, err } = await runCli(["upgrade", "--binary", "new", flag, "far"]);
    assert.deepEqual(
      [code, err],
      [2, `hypercore: ${flag} needs --all; without that, only this machine is upgraded\n`],
    );
  }
});
