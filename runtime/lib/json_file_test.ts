import assert from "node:assert/strict";
import { removeAll } from "./files.ts";
import { JsonFile } from "./json_file.ts";

Deno.test("a JSON file follows its rule for damage, which covers no missing or unreadable file", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), removeAll), path = `${dir}/list.json`;
  const options = { onDamage: () => [0], decode: (value: number[]) => value.map(Number) };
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
  assert.deepEqual(lenient.readSync(), [0]);
  assert.throws(() => new JsonFile(dir, options).readSync());
});

Deno.test("a JSON file can have a limit and be private, and its errors have its title", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), removeAll), path = `${dir}/keys.json`;
  const options = { title: "the keys", onDamage: (reason: string) => reason, maxBytes: 5, isPrivate: true };
  const file = new JsonFile(path, options);
  assert.equal(await file.read(), undefined);
  await file.write("abc");
  assert.equal(await file.read(), "abc");
  await file.write("abcd");
  assert.equal(await file.read(), "it has more than 5 bytes");
  await Deno.chmod(path, 0o644);
  await assert.rejects(file.read(), /Cannot read the keys ".*keys\.json": other users can read it/);
  await assert.rejects(new JsonFile(dir, options).read(), /it is not a file/);
  await assert.rejects(new JsonFile(`${path}/below`, options).write(""), /Cannot store the keys/);
});
