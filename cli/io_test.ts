import assert from "node:assert/strict";
import { denoIo } from "./io.ts";

Deno.test("a private file that cannot be written leaves no temporary file", async () => {
  const dir = await Deno.makeTempDir();
  try {
    await Deno.mkdir(`${dir}/contexts`);
    await assert.rejects(denoIo().writePrivateFile(`${dir}/contexts`, "text"), Deno.errors.IsADirectory);
    assert.deepEqual([...Deno.readDirSync(dir)].map(({ name }) => name), ["contexts"]);
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});

Deno.test("a variable that is not UTF-8 is named, and its value is not printed", async () => {
  const program = `import { denoIo } from "${import.meta.resolve("./io.ts")}"; denoIo().env("TOKEN");`;
  const { stderr } = await new Deno.Command("sh", {
    args: ["-c", `TOKEN=$(printf '\\377\\376secret') exec "$0" eval "$1"`, Deno.execPath(), program],
  }).output();
  const message = new TextDecoder().decode(stderr);
  assert.match(message, /TOKEN is not valid UTF-8/);
  assert.doesNotMatch(message, /secret/);
});
