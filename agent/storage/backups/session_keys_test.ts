import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { fake } from "../../../tests/support/fake.ts";
import { MAX_SESSION_KEYS } from "./limits.ts";
import type { RepositoryFiles } from "./repository.ts";
import { SessionKeys } from "./session_keys.ts";

/** Returns a repository with one key file. Reading the file fails if `content` is an error. */
function withKey(content: string | Error): RepositoryFiles {
  return fake<RepositoryFiles>({
    list: (type) => ReadableStream.from([{ type, name: "0".repeat(64), size: 1 }]),
    async *read() {
      if (content instanceof Error) throw content;
      yield Buffer.from(content);
    },
  });
}

Deno.test("the master key is read again for another password or a changed key file", async () => {
  const keys = new SessionKeys();
  let reads = 0;
  const readMasterKey = () => Promise.resolve(`${++reads}`);
  const open = (content: string, password: string) =>
    keys.open({ files: withKey(content), password }, { readMasterKey });
  const { password } = await open("intact", "secret");
  assert.notEqual(password, "secret");
  assert.equal((await open("intact", "secret")).password, password);
  assert.equal(reads, 1);
  await open("damaged", "secret");
  await open("intact", "wrong");
  assert.equal(reads, 3);

  for (let i = 0; i < MAX_SESSION_KEYS; i++) await open(`${i}`, "secret");
  assert.notEqual((await open("intact", "secret")).password, password);
});

Deno.test("restic gets the stored keys if they cannot be read", async () => {
  const stored = { files: withKey(new Error("the node is down")), password: "secret" };
  assert.equal(await new SessionKeys().open(stored, { readMasterKey: () => assert.fail() }), stored);
});
