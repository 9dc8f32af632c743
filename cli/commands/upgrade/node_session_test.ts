import assert from "node:assert/strict";
import { fake } from "../../../tests/support/fake.ts";
import type { Login } from "../../client/ssh_login.ts";
import type { Io } from "../../io.ts";
import { NodeSession } from "./node_session.ts";

const DESCRIPTION = { nodeId: "1", nodeName: "n1", version: "1", platform: "", isPackage: false, sha256: "" };

/** Logs in to a machine whose `sudo -n` fails with `words`, and whose password is "secret". */
function describe(words: string, { hasSudo = true, stdinIsTerminal = true } = {}) {
  const login: Login = {
    run(script, { input } = {}) {
      if (script === "id -u") return Promise.resolve("1000");
      const works = script === "command -v sudo" ? hasSudo : String(input).startsWith("secret\n");
      return works ? Promise.resolve(JSON.stringify(DESCRIPTION)) : Promise.reject(new Error(words));
    },
  };
  const io = fake<Io>({
    stdinIsTerminal,
    stdin: () => ReadableStream.from([new TextEncoder().encode("secret\r")]),
    err: () => Promise.resolve(),
    setRaw() {},
    onSignal: () => () => {},
  });
  return new NodeSession(login, { label: "n1", prefix: "/usr", io, signal: new AbortController().signal })
    .describe();
}

Deno.test("an upgrade asks for sudo's password, whatever words sudo has for it", async () => {
  for (const words of ["sudo: a password is required", "sudo: interactive authentication is required", "?"]) {
    assert.deepEqual(await describe(words), DESCRIPTION);
  }
});

Deno.test("an upgrade asks for no password without sudo or a terminal", async () => {
  await assert.rejects(describe("sudo: not found", { hasSudo: false }), /not found; log in as root/);
  await assert.rejects(describe("no", { stdinIsTerminal: false }), /no; log in as root/);
});
