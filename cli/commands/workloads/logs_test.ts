import assert from "node:assert/strict";
import { Code, ConnectError } from "@connectrpc/connect";
import { type FakeApi } from "../../testing/fake_api.ts";
import { against } from "../../testing/against.ts";
import { LineSplitter, MAX_LINE_LENGTH } from "./logs.ts";

Deno.test("logs prints bytes unchanged, or with --json one object per line", async () => {
  const data = ["on", "e\ntw", "o"].map((text) => new TextEncoder().encode(text));
  const workloads: FakeApi["workloads"] = {
    async *streamLogs() {
      for (const chunk of data) yield { data: chunk };
    },
  };
  assert.equal((await against({ workloads }, ["logs", "w"])).out, "one\ntwo");
  assert.equal(
    (await against({ workloads }, ["logs", "w", "--json"])).out,
    '{"id":"w","line":"one"}\n{"id":"w","line":"two"}\n',
  );
});

Deno.test("several logs are printed in the order of time, with their names", async () => {
  const chunk = (id: string, at: number, text = `${at}\n`) => ({
    data: new TextEncoder().encode(text),
    position: `${id}${at}`,
    writtenMs: BigInt(at * 1000),
  });
  const workloads: FakeApi["workloads"] = {
    async *streamLogs({ id, timestamps }) {
      assert.ok(timestamps);
      yield* id === "web" ? [chunk(id, 1), chunk(id, 3)] : [chunk(id, 2, "a\nb\n"), chunk(id, 4, "no end")];
    },
  };
  const logs = (args: string[], world = {}) => against({ workloads }, ["logs", "web", "db", ...args], world);
  assert.equal((await logs([])).out, "web | 1\ndb  | a\ndb  | b\nweb | 3\ndb  | no end");
  const colored = await logs(["-t"], { terminal: true });
  const start = "\x1b[36mweb |\x1b[0m 1970-01-01T00:00:01.000Z 1\n\x1b[33mdb  |";
  assert.equal(colored.out.slice(0, start.length), start);
  const json = (await logs(["--json", "-t"])).out.trim().split("\n").map((line) => JSON.parse(line));
  assert.deepEqual(json.at(-1), { id: "db", at: "1970-01-01T00:00:04.000Z", line: "no end" });
});

Deno.test("log lines are cut at line ends, across chunks and in the middle of a character", () => {
  const splitter = new LineSplitter();
  const bytes = new TextEncoder().encode("é\nx");
  assert.deepEqual(splitter.push(bytes.subarray(0, 1)), []);
  assert.deepEqual(splitter.push(bytes.subarray(1)), ["é"]);
  assert.deepEqual(splitter.end(), ["x"]);
  assert.equal(new LineSplitter().push(new Uint8Array(MAX_LINE_LENGTH + 1).fill(65)).length, 1);
});

Deno.test("a followed log survives a restarting agent's refusal, but not a revoked token", async () => {
  const follow = (...codes: Code[]) => {
    let calls = 0;
    const workloads: FakeApi["workloads"] = {
      async *streamLogs() {
        const code = codes[calls++];
        if (calls === 1 || code === undefined) yield { data: new TextEncoder().encode(`${calls}\n`) };
        if (code !== undefined) throw new ConnectError("no", code);
      },
    };
    return against({ workloads }, ["logs", "-f", "w"]);
  };
  assert.equal((await follow(Code.Unavailable, Code.Unauthenticated)).out, "1\n3\n");
  const revoked = await follow(Code.Unauthenticated);
  assert.deepEqual([revoked.out, revoked.code], ["1\n", 1]);
});
