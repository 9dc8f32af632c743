import assert from "node:assert/strict";
import type { RecordKey } from "../../agent/cluster/records/core/kinds.ts";
import { QUOTAS } from "../../agent/cluster/records/core/quotas.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import { until } from "../support/until.ts";
import { startNodes } from "./nodes.ts";

const bytes = (text: string) => new TextEncoder().encode(text);
const text = (value: Uint8Array) => new TextDecoder().decode(value);

Deno.test("a record of one node reaches the others, also a secret one and its removal", async (t) => {
  await using cluster = await startNodes(["n1", "n2", "n3"]);
  const [n1, n2, n3] = cluster.nodes.map(({ running }) => running.records);
  const seen: (string | undefined)[] = [];
  n3.listen("note/", ({ value }) => seen.push(value && text(value)));
  await n1.put("note/a" as RecordKey, bytes("one"));
  const secret = await n1.put("secret/a", bytes("key"), { isSecret: true });
  assert.notEqual(text(secret.value!), "key");
  await until(
    "all nodes have both",
    () => [n2, n3].every((each) => each.get("note/a") && each.get("secret/a")),
  );
  assert.equal(text(n2.open(n2.get("secret/a")!)), "key");
  await n2.put("note/a" as RecordKey, bytes("two"), { replaces: n2.get("note/a")!.version });
  await until("n3 has the change", () => text(n3.get("note/a")!.value!) === "two");
  await n3.remove("note/a");
  await until("it is removed", () => n1.get("note/a") === undefined);
  assert.deepEqual(seen, ["one", "two", undefined]);

  await t.step("check warns of a quota that is nearly full", async () => {
    const [first] = cluster.nodes;
    const check = async () =>
      (await runCli(["check", "--api", `127.0.0.1:${first.running.apiAddress.port}`])).out
        .replace(/\s+/g, " ");
    Object.assign(n1.table.usage.contents, { bytes: 0.8 * QUOTAS.contents.limit.bytes + 1 });
    assert.match(
      await check(),
      /51.2 of its 64 MiB for files of applications are in use .*Fix: Remove unused/,
    );
    await n1.put("content/shop/a", bytes("a"));
  });
});
