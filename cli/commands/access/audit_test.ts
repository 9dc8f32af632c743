import assert from "node:assert/strict";
import { serveFakeApi } from "../../testing/fake_api.ts";
import { runCli } from "../../testing/run_cli.ts";

const ENTRY = { atMs: 0n, node: "n2", who: "ann", via: "n1", from: "10.0.0.1", call: "/stop", result: "ok" };

Deno.test("audit prints entries and fails if those of a node are missing", async () => {
  const requests: { node: string; sinceMs: bigint; limit: number }[] = [];
  let missing: Record<string, string> = {};
  await using api = await serveFakeApi({
    audits: {
      read(request) {
        requests.push(request);
        return { entries: [{ ...ENTRY, object: "a\x1b[2J", count: 3 }], missing, truncated: true };
      },
    },
  });
  const shown = await runCli(["audit", "--api", api.address, "--since", "1d", "--tail", "5", "--node", "n2"]);
  assert.equal(shown.code, 0);
  const cells = shown.out.trimEnd().split("\n").at(-1)!.split(/ {2,}/);
  assert.deepEqual(cells, [
    "1970-01-01T00:00:00.000Z",
    "n2",
    "ann",
    "10.0.0.1 (n1)",
    "/stop",
    "a?[2J",
    "ok (3 times)",
  ]);
  assert.match(shown.err, /--tail/);
  assert.deepEqual([requests[0].node, requests[0].limit], ["n2", 5]);
  assert(Number(requests[0].sinceMs) <= Date.now() - 86_400_000);
  missing = { n3: "it is unreachable" };
  const json = await runCli(["audit", "--api", api.address, "--json"]);
  assert.deepEqual(JSON.parse(json.out), {
    at: "1970-01-01T00:00:00.000Z",
    node: "n2",
    who: "ann",
    via: "n1",
    from: "10.0.0.1",
    call: "/stop",
    object: "a\x1b[2J",
    result: "ok",
    count: 3,
  });
  assert.equal(json.code, 0);
  assert.match(json.err, /the entries of node n3 could not be read: it is unreachable/);
  assert.equal(requests[1].sinceMs, 0n);
  assert.equal((await runCli(["audit", "--api", api.address, "--node", "n3"])).code, 1);
});
