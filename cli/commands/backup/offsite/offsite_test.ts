import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { decodeText } from "../../../../runtime/lib/text_files/decode.ts";
import { savedForms } from "../../../../runtime/lib/text_files/testing.ts";
import { fake } from "../../../../tests/support/fake.ts";
import type { Io } from "../../../io.ts";
import { readTarget } from "./offsite.ts";

/** Returns an {@linkcode Io} in which standard input and every file have this content. */
function having(content: Uint8Array): Io {
  return fake<Io>({
    stdinIsTerminal: false,
    stdin: () => ReadableStream.from([content]),
    readTextFile: () => decodeText(content),
  });
}

Deno.test("a target's secrets are the same however they are saved", async () => {
  const sshKey = "-----BEGIN A KEY-----\nAAAA\n-----END A KEY-----\n";
  for (
    const [flags, text, expected] of [
      [{ keyFile: "-" }, "große Tür\n", { recoveryKey: "große Tür" }],
      [{ keyFile: "file" }, "große Tür\n", { recoveryKey: "große Tür" }],
      [{ sshKey: "file" }, sshKey, { sshKey }],
      [{ credentials: "file" }, "# keys\nA=one\nB='two'\n", { credentials: { A: "one", B: "two" } }],
    ] as const
  ) {
    for (const [form, content] of savedForms(text)) {
      const target = await readTarget(undefined, flags, having(content));
      assert.deepEqual(target, { ...target, ...expected }, form);
    }
  }
});

Deno.test("a piped recovery key that is not UTF-8 stays the key that 0.5.0 made of it", async () => {
  const { recoveryKey } = await readTarget(
    undefined,
    { keyFile: "-" },
    having(Buffer.from("Tür\r\n", "latin1")),
  );
  assert.equal(recoveryKey, "T\uFFFDr");
});
