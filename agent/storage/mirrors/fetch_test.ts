import assert from "node:assert/strict";
import { BLOCK_BYTES, CopiesDifferError } from "../../../runtime/mirror/contract.ts";
import { fake } from "../../../tests/support/fake.ts";
import type { MirrorContext } from "./context.ts";
import { Fetch } from "./fetch.ts";

for (const isEqual of [true, false]) {
  Deno.test(`a fetch that is canceled after finding ${isEqual ? "equal" : "differing"} copies changes nothing`, async () => {
    const mirror = { id: "d", nodeId: "b", nodeName: "b", isInSync: true };
    const context = fake<MirrorContext>({
      signal: new AbortController().signal,
      operations: { begin: () => ({ report() {}, [Symbol.dispose]() {} }) },
      nodes: { client: () => ({ probe: () => Promise.resolve({ takenBytes: 0 }) }) },
      files: {
        reclaim: () => Promise.resolve(),
        room: () => Promise.resolve({ roomBytes: 1 }),
        list: () => assert.fail("the copy is being set aside"),
      },
    });
    const fetch = new Fetch(context, {
      mirror,
      mount: fake({
        name: "data",
        primary: { holder: "a", copyId: "c" },
        value: { name: "data", holderName: "a", mirroring: { disputed: [mirror.id] } },
        peer: () => ({}),
        change: () => assert.fail("the register is being changed"),
        copy: {
          usage: () => Promise.resolve({ sizeBytes: BLOCK_BYTES, allocatedBytes: BLOCK_BYTES }),
          mirror: { listData: () => Promise.resolve([0]) },
          primary: {
            fetch() {
              fetch.canceled.abort(new Error("taken over"));
              return isEqual ? Promise.resolve() : Promise.reject(new CopiesDifferError(mirror.id));
            },
          },
        },
      }),
    });
    await assert.rejects(fetch.run({ isOutdated: false }), /taken over/);
  });
}
