import assert from "node:assert/strict";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import type { ContainerEngine, ExecOptions, ProcessSession } from "../../../runtime/engine.ts";
import { redactMessage } from "../../spec/redaction.ts";
import { CheckShell, CommandProbe, httpCheck, MAX_CHECK_OUTPUT } from "./probes.ts";

/** Runs exec processes on this machine. */
const engine: Pick<ContainerEngine, "exec"> = {
  exec(_id: string, { args: [program, ...args] }: ExecOptions): Promise<ProcessSession> {
    const child = new Deno.Command(program, { args, stdin: "piped", stdout: "piped", stderr: "null" })
      .spawn();
    const writer = child.stdin.getWriter();
    return Promise.resolve({
      pid: child.pid,
      tty: false,
      output: (async function* () {
        for await (const data of child.stdout) yield { stream: "stdout" as const, data };
      })(),
      exitCode: child.status.then(({ code }) => code),
      write: (data) => writer.write(data as Uint8Array<ArrayBuffer>),
      closeStdin: () => writer.close(),
      resize: () => Promise.resolve(),
      kill: () => Promise.resolve(),
      async [Symbol.asyncDispose]() {
        await writer.close().catch(() => {}); // the shell may have ended
        await child.status;
      },
    });
  },
};

Deno.test("a shell runs checks one after the other and keeps the end of their output", async () => {
  const file = await Deno.makeTempFile();
  const { signal } = new AbortController();
  const args = ["/bin/sh", "-c", `. ${file}`];
  {
    await using shell = await CheckShell.open(engine, "a", { args, signal });
    const check = async (script: string) => {
      await Deno.writeTextFile(file, script);
      return await shell.run(signal);
    };
    assert.deepEqual(await check("exit 0"), { exitCode: 0, output: "" });
    assert.deepEqual(await check("cat; printf failed >&2; exit 3"), { exitCode: 3, output: "failed" });
    assert.equal((await check("exec no-such-program")).exitCode, 127);
    const { output } = await check("seq 1 100000; printf end");
    assert.ok(output.endsWith("100000\nend") && output.length === MAX_CHECK_OUTPUT, `${output.length}`);
    await assert.rejects(check("kill -9 $PPID"), /was killed/);
    await assert.rejects(check("exit 0"), /was killed/);
  }
  await Deno.remove(file);
});

Deno.test("a resumed shell finishes the check of an earlier agent, whose result is ignored", async () => {
  const dir = await Deno.makeTempDir();
  const { signal } = new AbortController();
  const resuming: typeof engine = {
    async exec(id, options) {
      const session = await engine.exec(id, options);
      await session.write(new TextEncoder().encode("earlier run\n"));
      return session;
    },
  };
  {
    const args = ["/bin/sh", "-c", `test -e ${dir}/ran || { echo old; touch ${dir}/ran; exit 3; }`];
    await using shell = await CheckShell.open(resuming, "a", { args, signal });
    await Deno.stat(`${dir}/ran`);
    assert.deepEqual(await shell.run(signal), { exitCode: 0, output: "" });
  }
  await Deno.remove(dir, { recursive: true });
});

Deno.test("a GET request passes with a status from 200 to 399", async () => {
  const asked = Promise.withResolvers<void>();
  const server = createServer((request, response) => {
    assert.equal(request.headers.host, "localhost");
    if (request.url === "/hang") return asked.resolve();
    if (request.url === "/101") response.writeHead(101, { connection: "upgrade", upgrade: "other" });
    else response.statusCode = Number(request.url!.slice(1));
    response.end("x".repeat(100_000));
  });
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  const { port } = server.address() as AddressInfo;
  const never = new AbortController();
  const check = (path: string, { signal } = never) =>
    httpCheck({ hostname: "127.0.0.1", port, path }, signal).then(({ outcome, reason }) => [outcome, reason]);
  assert.deepEqual(await check("/200"), ["passed", ""]);
  assert.deepEqual(await check("/302"), ["passed", ""]);
  assert.deepEqual(await check("/503"), ["failed", "GET /503: status 503"]);
  assert.deepEqual(await check("/101"), ["failed", "GET /101: no response"]);
  const hanging = new AbortController();
  const hung = check("/hang", hanging);
  await asked.promise;
  hanging.abort(new Error("timed out"));
  assert.equal((await hung)[0], "failed");
  server.closeAllConnections();
  await new Promise((resolve) => server.close(resolve));
  const [outcome, reason] = await check("/200");
  assert.equal(outcome, "failed");
  assert.match(reason, /refused/i);
  const [, withQuery] = await check("/200?key=hunter2");
  assert.deepEqual([withQuery.includes("hunter2"), redactMessage(withQuery)], [true, reason]);
});

Deno.test("the output of a failed command can be removed from a text that quotes the reason", async () => {
  await using probe = new CommandProbe({ engine, id: "web", args: ["sh", "-c", "echo hunter2; exit 3"] });
  const { reason } = await probe.run(new AbortController().signal, () => {});
  assert.match(reason, /hunter2/);
  assert.doesNotMatch(redactMessage(`it is unhealthy: ${reason}`), /hunter2/);
});
