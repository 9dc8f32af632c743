import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { fake } from "../../../tests/support/fake.ts";
import type { RepositoryFiles } from "../../storage/backups/repository.ts";
import { MAX_LASTING_LOCKS, withLastingLocks } from "./lasting_locks.ts";

Deno.test("the latest locks can be read after their removal, unlike other files", async () => {
  const files = withLastingLocks(fake<RepositoryFiles>({
    write: () => Promise.resolve(),
    read: () => ReadableStream.from([Buffer.from("missing")]),
  }));
  const write = (type: "locks" | "index", name: string) =>
    files.write({ type, name, size: name.length }, ReadableStream.from([Buffer.from(name)]));
  const read = async (type: "locks" | "index", name: string) =>
    Buffer.concat(await Array.fromAsync(files.read({ type, name }, { offset: 0 }))).toString();
  await write("locks", "first");
  await write("index", "first");
  assert.deepEqual([await read("locks", "first"), await read("index", "first")], ["first", "missing"]);
  for (let i = 0; i < MAX_LASTING_LOCKS; i++) await write("locks", `${i}`);
  assert.deepEqual([await read("locks", "first"), await read("locks", "0")], ["missing", "0"]);
});
