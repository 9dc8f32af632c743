import assert from "node:assert/strict";
import { open } from "node:fs/promises";
import { until } from "../../../tests/support/until.ts";
import { exists } from "../../lib/files.ts";
import { endWriter, startWriter, writerOfShim } from "./log_writer.ts";
import { MAX_HELD_LINE_BYTES } from "./whole_lines.ts";

async function unusualDirectory(): Promise<AsyncDisposable & { path: string }> {
  const path = await Deno.makeTempDir({ prefix: "hypercore it's $(a) " });
  return { path, [Symbol.asyncDispose]: () => Deno.remove(path, { recursive: true }) };
}

Deno.test("the shim's writer stores output that arrives after SIGTERM", async () => {
  await using directory = await unusualDirectory();
  for (const tty of [false, true]) {
    const log = `${directory.path}/${tty}`;
    const { stdout, stderr } = writerOfShim(log, { tty });
    assert.equal(stderr, tty ? "" : stdout);
    const url = new URL(stdout);
    assert.deepEqual([...url.searchParams.keys()], ["-c"]);
    const shim = 'mkfifo "$0"; exec "$@" 3< <(read <"$0"; kill $$; echo out) 4< <(echo err) 5>"$0"';
    const child = new Deno.Command("bash", {
      args: ["-c", shim, `${log}.ready`, url.pathname, "-c", url.searchParams.get("-c")!],
    });
    assert.equal((await child.output()).code, 0);
    assert.deepEqual(
      (await Deno.readTextFile(log)).trim().split("\n").sort(),
      tty ? ["out"] : ["err", "out"],
    );
  }
});

Deno.test("an endless line is stored in parts, and shares no line with the other stream", async () => {
  await using parent = await unusualDirectory();
  const log = `${parent.path}/log`;
  const directory = `${parent.path}/fifos`;
  const paths = await startWriter(log, { directory });
  const long = "x".repeat(MAX_HELD_LINE_BYTES);
  {
    await using stdout = await open(paths.stdout, "w");
    await using stderr = await open(paths.stderr, "w");
    await stdout.writeFile(long);
    await until("the part is stored", async () => (await Deno.stat(log)).size === long.length);
    await stderr.writeFile("warning\nlast");
  }
  await endWriter(directory);
  assert.equal(await Deno.readTextFile(log), `${long}\nwarning\nlast`);
});

Deno.test("a writer whose container was never created can be ended", async () => {
  await using parent = await unusualDirectory();
  const directory = `${parent.path}/fifos`;
  const isRunning = async () =>
    (await new Deno.Command("grep", {
      args: [
        "-qsF",
        "-f",
        `${parent.path}/pattern`,
        ...Array.from(Deno.readDirSync("/proc"), ({ name }) => name)
          .filter((name) => /^\d+$/.test(name)).map((pid) => `/proc/${pid}/cmdline`),
      ],
    }).output()).success;
  await Deno.writeTextFile(`${parent.path}/pattern`, directory);
  await startWriter(`${parent.path}/log`, { directory });
  assert(await isRunning());
  await endWriter(directory);
  await until("the writer has exited", async () => !await isRunning());
  assert(!await exists(directory));
});

Deno.test("a writer that cannot open its log says why", async () => {
  await using parent = await unusualDirectory();
  await assert.rejects(
    startWriter(`${parent.path}/missing/log`, { directory: `${parent.path}/fifos` }),
    /Cannot start the writer of log .*: .*missing\/log/,
  );
});
