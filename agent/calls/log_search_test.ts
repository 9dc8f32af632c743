import assert from "node:assert/strict";
import type { AskOptions, Query } from "../../gossip/mod.ts";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import { fake } from "../../tests/support/fake.ts";
import { FakeTime } from "../../tests/support/fake_time.ts";
import { member } from "../cluster/core/testing.ts";
import { LOG_SEARCH_MS, LogSearch, type LogSearchOptions } from "./log_search.ts";

const [OLDER, NEWER] = ["0000000000aa", "0000000000bb"];

/** Creates the search of node "self", which has an older log of "web". "n2" and "n3" are the other live agents. */
function scene() {
  const members = [
    ...["self", "n2", "n3"].map((id) => member(id, { name: id })),
    member("failed", { status: "failed" }),
    member("original", { tags: {} }),
  ];
  const asked = Promise.withResolvers<AskOptions>();
  const answers: string[] = [];
  const unknown = (name: string) => {
    throw new RuntimeError("not-found", `no workload "${name}"`);
  };
  const search = new LogSearch(fake<LogSearchOptions>({
    view: { locate: unknown },
    manager: { get: unknown },
    engine: {
      findLog: (name: string) => Promise.resolve(name === "web" ? { id: OLDER, endedMs: 1 } : undefined),
    },
    membership: {
      serf: { name: "self" },
      members: () => new Map(members.map((each) => [each.id, each])),
      named: (name: string) => members.find((each) => each.name === name),
      answer: (_query: Query, payload: Uint8Array) => answers.push(new TextDecoder().decode(payload)),
      ask: (_name: string, options: AskOptions) =>
        new Promise((resolve) => {
          setTimeout(() => resolve({}), options.timeoutMs);
          options.signal?.addEventListener("abort", () => resolve({}));
          asked.resolve(options);
        }),
    },
  }));
  const respond = async (from: string, text: string) =>
    (await asked.promise).onResponse?.(from, new TextEncoder().encode(text));
  return { search, respond, answers };
}

Deno.test("a search waits for a slow node, which may have the newest log", async () => {
  using time = new FakeTime();
  const { search, respond } = scene();
  const found = search.locate("web");
  await respond("n2", "");
  await time.tick(LOG_SEARCH_MS - 1);
  await respond("n3", `${NEWER} 2`);
  assert.deepEqual(await found, { id: NEWER, nodeId: "n3", isGone: true });
});

Deno.test("a search ends once all live agents have responded", async () => {
  using _time = new FakeTime();
  const { search, respond } = scene();
  const refused = assert.rejects(search.locate("other"), { code: "not-found" });
  for (const from of ["n2", "n3"]) await respond(from, "");
  await refused;
});

Deno.test("a search returns the newest log so far if a node does not respond", async () => {
  using time = new FakeTime();
  const { search, respond } = scene();
  const found = search.locate("web");
  await respond("n2", "");
  await time.tick(LOG_SEARCH_MS);
  assert.deepEqual(await found, { id: OLDER, nodeId: undefined, isGone: true });
});

Deno.test("a node without the log sends an empty response", async () => {
  const { search, answers } = scene();
  for (const name of ["web", "other"]) {
    await search.answer({ payload: new TextEncoder().encode(name) } as Query);
  }
  assert.deepEqual(answers, [`${OLDER} 1`, ""]);
});
