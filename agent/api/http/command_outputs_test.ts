import assert from "node:assert/strict";
import { concatBytes } from "../../../runtime/lib/streams.ts";
import { randomBytes } from "../../../tests/support/random.ts";
import { LOCAL } from "../../rpc/principal.ts";
import { CommandOutputs, MAX_COLLECTED_BYTES, MAX_HELD_OUTPUT_BYTES } from "./command_outputs.ts";

Deno.test("an output keeps all bytes up to its limit", () => {
  using output = new CommandOutputs().open("stdout", LOCAL);
  const chunks = [1, 0, 70_000, 3, MAX_COLLECTED_BYTES - 70_004].map((size) => randomBytes(size));
  for (const chunk of chunks) output.add(chunk);
  assert.equal(output.toBase64(), concatBytes(chunks).toBase64());
  assert.throws(() => output.add(new Uint8Array(1)), { status: 413 });
});

Deno.test("one token cannot use all the memory for output, and gets its part back", () => {
  const outputs = new CommandOutputs();
  const data = new Uint8Array(MAX_COLLECTED_BYTES);
  const held = new DisposableStack();
  const fill = (name: string) => held.use(outputs.open("stdout", { name, role: "operate" })).add(data);
  assert.throws(() => {
    for (let bytes = 0; bytes < MAX_HELD_OUTPUT_BYTES; bytes += data.length) fill("ann");
  }, { code: "exhausted" });
  fill("bob");
  held.dispose();
  using again = outputs.open("stdout", { name: "ann", role: "operate" });
  again.add(data);
});
