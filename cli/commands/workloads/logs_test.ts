import assert from "node:assert/strict";
import { Code, ConnectError } from "@connectrpc/connect";
import { type FakeApi } from "../../testing/fake_api.ts";
import { against } from "../../testing/against.ts";
import { LineSplitter, MAX_LINE_LENGTH } from "./log_printer.ts";

const start = (
  names: string[],
  withoutLog: string[] = [],
) => ({ event: { case: "start", value: { names, withoutLog } } } as const);
const missing = (
  node: string,
  names: string[] = [],
) => ({ event: { case: "missing", value: { node, reason: "down", names } } } as const);

function lines(name: string, text: string, at = 0) {
  const value = {
    name,
    workloadId: name,
    data: new TextEncoder().encode(text),
    position: text,
    writtenMs: BigInt(at * 1000),
  };
  return { event: { case: "lines", value } } as const;
}

Deno.test("logs prints bytes unchanged, or with --json one object per line", async () => {
  const logs: FakeApi["logs"] = {
    async *read() {
      yield* [start(["w"]), ...["on", "e\ntw", "o"].map((text) => lines("w", text))];
    },
  };
  assert.equal((await against({ logs }, ["logs", "w"])).out, "one\ntwo");
  assert.equal(
    (await against({ logs }, ["logs", "w", "--json"])).out,
    '{"id":"w","line":"one"}\n{"id":"w","line":"two"}\n',
  );
});

Deno.test("several logs are printed in the order of time, with their names", async () => {
  const api: FakeApi["logs"] = {
    async *read() {
      yield* [
        start(["web", "db"]),
        lines("web", "1\n", 1),
        lines("db", "a\nb\n", 2),
        lines("web", "3\n", 3),
        lines("db", "no end", 4),
      ];
    },
  };
  const logs = (args: string[], world = {}) => against({ logs: api }, ["logs", "web", "db", ...args], world);
  assert.equal((await logs([])).out, "web | 1\ndb  | a\ndb  | b\nweb | 3\ndb  | no end");
  const colored = await logs(["-t"], { terminal: true });
  const first = "\x1b[36mweb |\x1b[0m 1970-01-01T00:00:01.000Z 1\n\x1b[33mdb  |";
  assert.equal(colored.out.slice(0, first.length), first);
  const json = (await logs(["--json", "-t"])).out.trim().split("\n").map((line) => JSON.parse(line));
  assert.deepEqual(json.at(-1), { id: "db", at: "1970-01-01T00:00:04.000Z", line: "no end" });
});

Deno.test("logs names what is missing, and fails only for a current container", async () => {
  const run = (...notes: ReturnType<typeof missing>[]) =>
    against({
      logs: {
        async *read() {
          yield* [start(["a", "b"], ["b"]), ...notes];
        },
      },
    }, ["logs", "shop"]);
  const earlier = await run(...Array.from({ length: 12 }, (_, i) => missing(`n${i + 10}`)));
  assert.match(
    earlier.err,
    /^hypercore: b has no log\nhypercore: Earlier lines on n10, .* n19 and 2 more may be missing: down\n$/,
  );
  const current = await run(missing("n1", ["a"]));
  assert.match(current.err, /The log of a on n1 is missing: down/);
  assert.deepEqual([earlier.code, current.code], [0, 1]);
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
    const logs: FakeApi["logs"] = {
      async *read({ resume }) {
        const code = codes[calls++];
        if (calls > 1) assert.deepEqual([resume?.followingMs, resume?.positions], [7n, { w: "1\n" }]);
        if (calls === 1 || code === undefined) {
          yield* [
            start(["w"]),
            lines("w", `${calls}\n`),
            { event: { case: "following", value: { atMs: 7n } } } as const,
          ];
        }
        if (code !== undefined) throw new ConnectError("no", code);
      },
    };
    return against({ logs }, ["logs", "-f", "w"]);
  };
  assert.equal((await follow(Code.Unavailable, Code.Unauthenticated)).out, "1\n3\n");
  const revoked = await follow(Code.Unauthenticated);
  assert.deepEqual([revoked.out, revoked.code], ["1\n", 1]);
});
