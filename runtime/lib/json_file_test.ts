import assert from "node:assert/strict";
import { removeAll } from "./files.ts";
import { JsonFile } from "./json_file.ts";

Deno.test("a JSON file follows its rule for damage, which covers no missing or unreadable file", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), removeAll), path = `${dir}/list.json`;
  const options = { onDamage: () => [0], check: (value: number[]) => assert(Array.isArray(value)) };
  const [strict, lenient] = [
    new JsonFile(path, { ...options, onDamage: "throw" }),
    new JsonFile(path, options),
  ];
  assert.deepEqual([await strict.read(), await lenient.read()], [undefined, undefined]);
  await strict.write([1, 2]);
  assert.deepEqual([await Deno.readTextFile(path), await lenient.read()], ["[1,2]", [1, 2]]);
  for (const text of ["[1,", "{}"]) {
    await Deno.writeTextFile(path, text);
    await assert.rejects(strict.read(), { code: "failed", message: /list\.json": it is damaged/ });
    assert.deepEqual(await lenient.read(), [0]);
  }
  await assert.rejects(new JsonFile(dir, options).read());
});
