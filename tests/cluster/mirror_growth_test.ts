import assert from "node:assert/strict";
import { copiesOf } from "../../agent/storage/volumes/core/mirroring.ts";
import { MirrorService } from "../../proto/gen/hypercore/v1/mirror_pb.ts";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import { MirroredShop, VOLUME } from "./mirrored_shop.ts";
import { clientOf } from "./nodes.ts";

Deno.test("a growth drops no healthy mirror", async (t) => {
  const step = async (name: string, fn: () => Promise<void>) => assert.ok(await t.step(name, fn));
  await using shop = new MirroredShop();
  const { holder, mirror, voter } = await shop.start();
  const { volumeRecords, cluster: { membership } } = holder.running;
  const mirrors = clientOf(holder, MirrorService),
    valueOf = (name: string) => volumeRecords.registers(name)[0];
  const grow = (mib: bigint) => mirrors.set({ name: VOLUME, sizeBytes: mib << 20n });
  await mirrors.set({ name: VOLUME, copies: 3, minCopies: 2 });

  await step("a growth waits while the agent of one of two mirrors does not answer", async () => {
    const { locate } = membership;
    membership.locate = (id) => id === voter.identity.nodeId ? undefined : locate.call(membership, id);
    await assert.rejects(grow(32n), /keeps trying/);
    await shop.commit(holder, "on three copies");
    assert.equal(shop.inSync(holder).length, 3);
    membership.locate = locate;
    await grow(32n);
  });

  await step("a mirror that fails during a growth is the only one to be dropped", async () => {
    const { id } = copiesOf(valueOf(VOLUME)).find(({ nodeName }) => nodeName === voter.name)!;
    const blocks = shop.blocksOf(voter), failing = blocks.copy(id, "").mirror, { open } = failing;
    let failures = 0;
    failing.open = () => {
      failures++;
      return Promise.reject(new RuntimeError("failed", "its disk has failed"));
    };
    // If the node's own attempt meets the failure first, the call's attempt succeeds without that mirror.
    await grow(48n).catch((error) => assert.match(error.message, /its disk has failed/));
    assert(failures > 0);
    await grow(48n);
    await shop.commit(holder, "on two copies");
    assert.deepEqual(shop.inSync(holder), [holder.name, mirror.name]);
    failing.open = open;
  });
});
