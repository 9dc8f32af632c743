import assert from "node:assert/strict";

/** Enough for Deno itself. */
const OPEN_FILES = 64;
const TIMEOUT_MS = 60_000;

Deno.test("a server accepts connections again after a lack of file descriptors", async () => {
  const program = new URL("testing/exhausted_server.ts", import.meta.url).pathname;
  const { stdout } = await new Deno.Command("sh", {
    args: [
      ...["-c", `ulimit -n ${OPEN_FILES} && exec "$0" "$@"`, Deno.execPath()],
      ...["run", "--no-config", "--no-check", "-A", program],
    ],
    signal: AbortSignal.timeout(TIMEOUT_MS),
  }).output();
  assert.equal(new TextDecoder().decode(stdout), "accepted\n");
});
