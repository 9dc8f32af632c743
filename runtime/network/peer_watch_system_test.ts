import assert from "node:assert/strict";
import { runCommand } from "../lib/command.ts";

/** Runs a program in a network namespace of its own, in which `watch` follows loopback. Returns the watch's peers. */
async function peersAfter(program: string): Promise<unknown> {
  const source = `import { PeerWatch } from ${JSON.stringify(import.meta.resolve("./peer_watch.ts"))};
    const ip = (line) => new Deno.Command("ip", { args: line.split(" ") }).outputSync();
    const connect = async (hostname) => {
      using listener = Deno.listen({ hostname, port: 0 });
      (await Deno.connect(listener.addr)).close();
    };
    ip("link set lo up");
    using watch = new PeerWatch();
    watch.follow("lo");
    ${program};
    console.log(JSON.stringify(watch.peers() ?? "unknown"));`;
  const { code, stdout, stderr } = await runCommand({
    program: "unshare",
    args: ["--net", Deno.execPath(), "run", "-A", "--no-check", "-"],
    env: Deno.env.toObject(),
    stdin: source,
    timeoutMs: 60_000,
  });
  assert.equal(code, 0, stderr);
  return JSON.parse(stdout);
}

Deno.test("a watch has the addresses that accepted a connection, also after its interface is gone", async () => {
  const peers = await peersAfter(`
    await connect("127.0.0.2");
    await Deno.connect({ hostname: "127.0.0.3", port: 1 }).catch(() => {});
    ip("link add first up type veth peer name second");
    watch.follow("first");
    ip("link delete first");
    watch.follow("lo");
    await connect("::1");
    ip("link set lo down")`);
  assert.deepEqual(peers, ["127.0.0.2", "0000:0000:0000:0000:0000:0000:0000:0001"]);
});

Deno.test("a watch that may have missed a connection knows no peers, and never does again", async () => {
  const tooMany = `const bufferBytes = Number(Deno.readTextFileSync("/proc/sys/net/core/rmem_default"));
    for (let count = 0; count < bufferBytes / 256; count++) await connect("127.0.0.2");
    watch.peers()`;
  assert.equal(await peersAfter(tooMany), "unknown");
  assert.equal(await peersAfter(`watch.follow("missing"); watch.follow("lo")`), "unknown");
});
