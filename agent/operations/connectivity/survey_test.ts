import assert from "node:assert/strict";
import { ConnectivityPeerService } from "../../../proto/gen/hypercore/v1/connectivity_pb.ts";
import { sleep } from "../../../runtime/lib/async.ts";
import { fake, fakeClients } from "../../../tests/support/fake.ts";
import { OPEN_MS, Survey, type SurveyOptions } from "./survey.ts";

Deno.test("a survey does not wait for a dead node", async () => {
  const signals: AbortSignal[] = [];
  const client = fakeClients(ConnectivityPeerService, (node) => ({
    async *openTargets(_request: unknown, { signal }: { signal?: AbortSignal } = {}) {
      signals.push(signal!);
      if (node === "dead") await sleep(10 * OPEN_MS, signal);
      yield { omission: "" };
    },
    sendProbes: () => Promise.resolve({ results: [] }),
  }));
  const survey = new Survey(fake<SurveyOptions>({ nodeId: "another", own: {}, network: { client } }));
  const groundwork = Promise.resolve({ hasAnswered: (id: string) => id !== "dead", hasTunnel: () => true });
  const reports = await survey.probe(["new", "dead"], {
    groundwork,
    signal: new AbortController().signal,
  });
  assert.deepEqual([...reports.keys()].sort(), ["dead", "new"]);
  assert.equal(reports.get("new")!.failure, undefined);
  assert.match(reports.get("dead")!.failure!, /aborted/);
  assert.ok(signals.every(({ aborted }) => aborted), "all nodes close their targets");
});
