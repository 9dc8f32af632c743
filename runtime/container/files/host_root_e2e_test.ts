import assert from "node:assert/strict";
import { SILENT_FILE_SERVER } from "../../testing/silent_file_server.ts";
import { openRoot } from "../../trees/foreign_trees.ts";
import { hostRoot } from "./host_root.ts";

/** More than the threads of Deno's pool. */
const COPIES = 36;

Deno.test("copies that wait for a dead file server block no thread, and can be canceled", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (path) => Deno.remove(path, { recursive: true }));
  await Deno.mkdir(`${dir}/share`);
  await Deno.writeTextFile(`${dir}/local`, "");
  const server = new Deno.Command("unshare", {
    args: ["--mount", "sh", "-c", SILENT_FILE_SERVER, `${dir}/share`],
    stdin: "piped",
    stdout: "piped",
  }).spawn();
  stack.defer(async () => {
    await server.stdin.close();
    await server.status;
  });
  const output = server.stdout.getReader();
  stack.defer(() => output.cancel());
  assert.equal(new TextDecoder().decode((await output.read()).value), "ready\n");
  const top = openRoot(`/proc/${server.pid}/root${dir}`);
  using root = hostRoot(top, { opened: top });

  const cancel = new AbortController();
  const { signal } = cancel;
  const nothing = () => ReadableStream.from<Uint8Array>([]);
  const kinds = [
    () => Array.fromAsync(root.pack("/share/films", { args: ["-cf", "-", "a"], name: "a", signal })),
    () => root.unpack("/share/films", { args: ["-xf", "-"], archive: nothing(), umask: "022", signal }),
    () =>
      root.run("/share", { script: ":", args: [], replaces: "a", input: nothing(), sizeBytes: 0, signal }),
  ];
  const copies = Promise.allSettled(Array.from({ length: COPIES }, (_, n) => kinds[n % kinds.length]()));
  assert.deepEqual(await root.stat("/local"), { isDirectory: false, isFile: true });
  assert((await Deno.stat(`${dir}/local`)).isFile);
  cancel.abort(new Error("canceled by the client"));
  for (const result of await copies) {
    assert.match(String(result.status === "rejected" && result.reason), /cancel/);
  }
});
