import assert from "node:assert/strict";
import { createSerf, type Serf } from "../../../gossip/mod.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { SerfMember } from "./serf_member.ts";

Deno.test("a node that lost its name stops without a leave message", async () => {
  using time = new FakeTime();
  const dir = await Deno.makeTempDir();
  try {
    const errors: string[] = [];
    await using other = await serf("other");
    await using holder = await serf("same");
    await holder.join([`127.0.0.1:${other.local.port}`]);
    await using late = await SerfMember.open({
      name: "same",
      nodeId: "late",
      bind: { host: "127.0.0.1", port: 0 },
      profile: "lan",
      tags: {},
      keys: [],
      isMember: () => true,
      mayShareName: () => true,
      snapshotFile: `${dir}/snapshot`,
      log: { ...silentLog, error: (message) => errors.push(message) },
    });
    let losses = 0;
    const lost = new Promise<void>((resolve) => late.listen({ nameLost: () => resolve(void losses++) }));
    await late.join([`127.0.0.1:${other.local.port}`]);
    await time.run(lost, { stepMs: 50 });
    assert.equal(losses, 1);
    assert.equal(errors.filter((line) => line.includes("gave this node's name to another node")).length, 1);
    await late.leave();
    assert.equal(late.serf.member("same")?.status, "alive");
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});

function serf(name: string): Promise<Serf> {
  return createSerf({ name, bind: { host: "127.0.0.1", port: 0 }, profile: "lan" });
}
