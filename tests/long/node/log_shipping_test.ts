import assert from "node:assert/strict";
import { ContainerIo } from "../../../runtime/io/mod.ts";
import { formatLogOwner, LOG_OWNER_LABEL } from "../../../runtime/contract/logs.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { codeBlocks } from "../../support/documents.ts";
import { fake } from "../../support/fake.ts";
import { until } from "../../support/until.ts";

/** A syslog server on loopback. `received` has the messages as `NAME TEXT`. */
function syslogServer(): Disposable & { port: number; received: string[] } {
  const listener = Deno.listen({ hostname: "127.0.0.1", port: 0 }), received: string[] = [];
  const serve = async () => {
    for await (const connection of listener) {
      let rest = "";
      for await (const text of connection.readable.pipeThrough(new TextDecoderStream())) {
        const lines = (rest + text).split("\n");
        rest = lines.pop()!;
        received.push(...lines.map((line) => line.replace(/^<\d+>1 \d{4}-\S+ \S+ (\S+) - - -/, "$1")));
      }
    }
  };
  serve().catch((error) => received.push(String(error)));
  return { port: listener.addr.port, received, [Symbol.dispose]: () => listener.close() };
}

/** Runs rsyslog with the configuration of the guide, for the data directory `dir`. */
async function startRsyslog(dir: string, port: number): Promise<AsyncDisposable> {
  const config = codeBlocks("docs/guides/monitoring.md").find(({ language }) => language === "rsyslog")!.text
    .replace("/var/lib/hypercore", dir).replace("logs.example.com", "127.0.0.1").replace(
      '"514"',
      `"${port}"`,
    );
  // Debian's rsyslog.conf sets the directory for the positions in the files.
  await Deno.writeTextFile(`${dir}/rsyslog.conf`, `global(workDirectory="${dir}")\n${config}`);
  const child = new Deno.Command("/usr/sbin/rsyslogd", {
    args: ["-n", "-iNONE", "-f", `${dir}/rsyslog.conf`],
  }).spawn();
  let isStopped = false;
  return {
    async [Symbol.asyncDispose]() {
      if (!isStopped) child.kill();
      isStopped = true;
      await child.status;
    },
  };
}

Deno.test("rsyslog ships each new line once with its service's name, as the guide says", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = await Deno.makeTempDir({ prefix: "hc-shipping-" });
  stack.defer(() => Deno.remove(dir, { recursive: true }));
  const io = stack.use(
    new ContainerIo({
      client: fake({}),
      logDir: `${dir}/logs`,
      endedLogDir: `${dir}/ended-logs`,
      linkDir: `${dir}/named-logs`,
      stateDir: `${dir}/state`,
      limits: { maxBytes: 16 << 10, maxFiles: 1 },
      rotationIntervalMs: 50,
      resolveUser: () => Promise.reject(new Error("no user")),
      log: silentLog,
    }),
  );
  await io.start();
  const create = (id: string, name: string) =>
    io.prepare(id, {
      tty: false,
      stdin: false,
      labels: { [LOG_OWNER_LABEL]: formatLogOwner({ name, applicationId: "" }) },
    });
  const append = (id: string, text: string) => Deno.writeTextFile(io.logPath(id), text, { append: true });
  const { port, received } = stack.use(syslogServer()), expected: string[] = [];
  const write = async (id: string, name: string, ...lines: string[]) => {
    await append(id, lines.map((line) => `${line}\n`).join(""));
    expected.push(...lines.map((line) => `${name} ${line}`));
  };
  const lines = () => received.filter((line) => !line.endsWith(" probe"));
  const found = (id: string, name: string) =>
    until("rsyslog reads the log", async () => {
      await append(id, "probe\n");
      return received.includes(`${name} probe`);
    });
  const shipped = async () => {
    await until("the lines have arrived", () => lines().length >= expected.length);
    assert.deepEqual(lines(), expected);
  };

  await create("old", "shop/db.1");
  await append("old", "before rsyslog\n".repeat(10_000));
  await until("its start is discarded", () => io.rotation.trims >= 1);
  const rsyslog = stack.use(await startRsyslog(dir, port));
  await found("old", "shop/db.1");
  await write("old", "shop/db.1", "after a hole");
  await shipped();

  await create("new", "shop/web.1");
  await found("new", "shop/web.1");
  // A trim discards only lines that have been shipped.
  for (const batch of ["a", "b", "c"]) {
    await write(
      "new",
      "shop/web.1",
      ...Array.from({ length: 12 }, (_, i) => `${batch}${i}`.padEnd(1_000, ".")),
    );
    await shipped();
  }
  await until("its start is discarded", () => io.rotation.trims >= 2);
  await write("new", "shop/web.1", "after a trim");
  await shipped();

  await rsyslog[Symbol.asyncDispose]();
  await write("new", "shop/web.1", "while rsyslog was stopped");
  stack.use(await startRsyslog(dir, port));
  await shipped();
  await write("new", "shop/web.1", "last words");
  await io.release("new", { keepLog: true });
  await shipped();
});
