import assert from "node:assert/strict";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import { fake } from "../../../tests/support/fake.ts";
import { spawnRequest, workload } from "../../cluster/core/testing.ts";
import { RequestFinder, type RequestFinderOptions } from "./request_finder.ts";

Deno.test("a truncated request is fetched from its node", async () => {
  const fetched: string[] = [];
  const finder = new RequestFinder(fake<RequestFinderOptions>({
    manager: {
      list: () => [{ id: "w0", spec: { name: "mine" }, record: { request: spawnRequest({ name: "mine" }) } }],
    },
    view: {
      find(id: string) {
        if (id === "gone") throw new RuntimeError("not-found", "no such workload");
        return { nodeId: "id-n2", workload: workload(id, { requestIsCut: id === "cut" }) };
      },
    },
    network: {
      peer: (nodeId: string) => ({
        fetchRequest({ id }: { id: string }) {
          fetched.push(`${nodeId} ${id}`);
          return Promise.resolve({ request: spawnRequest({ policyJson: "{}" }) });
        },
      }),
    },
  }));
  assert.equal((await finder.find("mine"))?.id, "w0");
  assert.equal((await finder.find("whole"))?.request.policyJson, "");
  assert.equal((await finder.find("cut"))?.request.policyJson, "{}");
  assert.equal(await finder.find("gone"), undefined);
  assert.deepEqual(fetched, ["id-n2 cut"]);
});
