import assert from "node:assert/strict";
import { Code, ConnectError } from "@connectrpc/connect";
import { ConnectivityPeerService } from "../../../proto/gen/hypercore/v1/connectivity_pb.ts";
import { sleep } from "../../../runtime/lib/async.ts";
import { fake, fakeClients } from "../../../tests/support/fake.ts";
import { errorOfCall } from "../../cluster/peer/errors.ts";
import { OPEN_MS, Survey, type SurveyOptions } from "./survey.ts";

Deno.test("a survey leaves out a node of 0.1.0, and does not wait for a dead one", async () => {
  const signals: AbortSignal[] = [], method = ConnectivityPeerService.method.openTargets;
  const client = fakeClients(ConnectivityPeerService, (node) => ({
    async *openTargets(_request: unknown, { signal }: { signal?: AbortSignal } = {}) {
      signals.push(signal!);
      if (node === "old") {
        throw errorOfCall(new ConnectError("HTTP 404", Code.Unimplemented), { node, method });
      }
      if (node === "dead") await sleep(10 * OPEN_MS, signal);
      yield { omission: "" };
    },
    sendProbes: () => Promise.resolve({ results: [] }),
  }));
  const survey = new Survey(fake<SurveyOptions>({ nodeId: "another", own: {}, network: { client } }));
  const groundwork = Promise.resolve({ hasAnswered: (id: string) => id !== "dead", hasTunnel: () => true });
  const reports = await survey.probe(["new", "old", "dead"], {
    groundwork,
    signal: new AbortController().signal,
  });
  assert.deepEqual([...reports.keys()].sort(), ["dead", "new"]);
  assert.equal(reports.get("new")!.failure, undefined);
  assert.match(reports.get("dead")!.failure!, /aborted/);
  assert.ok(signals.every(({ aborted }) => aborted), "all nodes close their targets");
});
