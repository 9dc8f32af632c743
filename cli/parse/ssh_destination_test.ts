import assert from "node:assert/strict";
import { parseSshDestination } from "./ssh_destination.ts";

Deno.test("a machine for ssh has an optional user and port", () => {
  assert.deepEqual(parseSshDestination("n1"), { login: "n1", port: undefined });
  assert.deepEqual(parseSshDestination("ssh://root@n1.example:2222/"), {
    login: "root@n1.example",
    port: 2222,
  });
  assert.deepEqual(parseSshDestination("root@[fd00::1]:22"), { login: "root@fd00::1", port: 22 });
  assert.deepEqual(parseSshDestination("root@fd00::1:22"), { login: "root@fd00::1:22", port: undefined });
});

Deno.test("a machine for ssh has no flag, password, path or space", () => {
  for (
    const text of [
      "",
      "-v",
      "-v@n1",
      "root@-v",
      "root:secret@n1",
      "ssh://n1/path",
      "n1 n2",
      "n1:0",
      "n1:65536",
    ]
  ) {
    assert.throws(() => parseSshDestination(text), /^Error: the (ssh destination|port) must be/, text);
  }
});
