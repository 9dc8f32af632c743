import assert from "node:assert/strict";
import { until } from "../support/until.ts";
import { startNodes } from "./nodes.ts";

const bytes = (text: string) => new TextEncoder().encode(text);
const text = (value: Uint8Array) => new TextDecoder().decode(value);

Deno.test("a record of one node reaches the others, also a secret one and its removal", async () => {
  await using cluster = await startNodes(["n1", "n2", "n3"]);
  const [n1, n2, n3] = cluster.nodes.map(({ running }) => running.records);
  const seen: (string | undefined)[] = [];
  n3.listen("note/", ({ value }) => seen.push(value && text(value)));
  await n1.put("note/a", bytes("one"));
  const secret = await n1.put("secret/a", bytes("key"), { isSecret: true });
  assert.notEqual(text(secret.value!), "key");
  await until(
    "all nodes have both",
    () => [n2, n3].every((each) => each.get("note/a") && each.get("secret/a")),
  );
  assert.equal(text(n2.open(n2.get("secret/a")!)), "key");
  await n2.put("note/a", bytes("two"), { replaces: n2.get("note/a")!.version });
  await until("n3 has the change", () => text(n3.get("note/a")!.value!) === "two");
  await n3.remove("note/a");
  await until("it is removed", () => n1.get("note/a") === undefined);
  assert.deepEqual(seen, ["one", "two", undefined]);
});
