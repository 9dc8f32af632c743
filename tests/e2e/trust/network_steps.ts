import assert from "node:assert/strict";
import { writeCertificate } from "../../../agent/proxy/testing/certificate.ts";
import { TestLan } from "../../support/lan.ts";
import { DEADLINE_MS, until } from "../../support/until.ts";
import { LiveAgent } from "../support/live_agent.ts";
import { memberOf } from "../support/live_cluster.ts";
import type { Plan } from "./gossip_stranger.ts";
import { clientWith, IMAGE, type Steps } from "./trust_cluster.ts";

const GOSSIP_STRANGER = new URL("./gossip_stranger.ts", import.meta.url).pathname;
const CONFIG = new URL("../../../deno.json", import.meta.url).pathname;

export const steps: Steps = async (test, trust) => {
  const { agents: [n1, n2, n3], cluster, neighbor, stranger } = trust;
  const address = TestLan.address(3);

  await test.step("the gossip key shows members and workloads, but opens no node", async () => {
    const plan: Plan = {
      key: /^(\S+) \(primary\)/m.exec(await n1.ok("gossip", "keys", "show"))![1],
      host: address,
      target: { ...(await memberOf(n1, "n2"))!, dataDir: n2.dataDir },
      open: (await memberOf(n1, "n3"))!,
      image: IMAGE,
      workload: neighbor,
      otherId: (await memberOf(n1, "n1"))!.id,
      memberDir: n3.dataDir,
    };
    const args = ["run", "-A", "--no-check", "--config", CONFIG, GOSSIP_STRANGER, JSON.stringify(plan)];
    const { code, stdout, stderr } = await stranger.runCommand({
      program: Deno.execPath(),
      args,
      timeoutMs: 3 * DEADLINE_MS,
    });
    assert.equal(code, 0, stderr);
    assert.deepEqual(JSON.parse(stdout), {
      members: ["n1", "n2", "n3"],
      seesValues: false,
      whereAllowed: { stops: true, calls: "accepted", hops: true },
      starts: false,
      stops: false,
      calls: "proof",
      hops: false,
      memberPassesForAnother: false,
    });
    assert.match(await n2.page(neighbor), /^Hello/);
    await cluster.isWhole();
  });

  await test.step("neither a listener nor a server on the way learns the token of a client", async () => {
    await using agent = await LiveAgent.start({
      host: stranger,
      name: "remote",
      flags: ["--grpc-bind-addr", "0.0.0.0:8000"],
    });
    const client = clientWith((await agent.ok("token", "create", "ann", "--role", "read")).trim());
    const bearer = `authorization: Bearer ${client.token}`;
    const file = `${agent.dir}/packets`;
    {
      await using _ = await cluster.lan.capture(file);
      assert.match((await client.cli(n1, "node", "info", "--api", `${address}:8000`)).out, /remote/);
      await n1.curl(`http://${address}:8000/not-encrypted`);
      await until(
        "the listener has read a request",
        () => Deno.readTextFileSync(file).includes("/not-encrypted"),
      );
    }
    assert(!Deno.readTextFileSync(file).includes(client.token.split(":")[2]));

    // It has a certificate of its own, and prints what it receives.
    const { certFile, keyFile } = await writeCertificate(agent.dir, "localhost");
    const server = [
      "s_server",
      "-quiet",
      "-alpn",
      "h2,http/1.1",
      "-accept",
      "8443",
      "-cert",
      certFile,
      "-key",
      keyFile,
    ];
    const impostor = stranger.spawn("openssl", server, { stdin: "piped", stdout: "piped", stderr: "null" });
    let seen = "";
    const read = (async () => {
      for await (const text of impostor.stdout.pipeThrough(new TextDecoderStream())) seen += text;
    })();
    try {
      /** Sends the token without verifying the server, and waits until that has printed it. */
      const reveal = (path: string) =>
        until("the server has read a request", async () => {
          await n1.curl("-k", "--http1.1", "-m", "1", "-H", bearer, `https://${address}:8443${path}`);
          return seen.includes(path);
        });
      await reveal("/before");
      await until("it has the token", () => seen.includes(bearer));
      const { code, err } = await client.cli(n1, "node", "info", "--api", `${address}:8443`);
      assert.deepEqual([code, /certificate/.test(err)], [1, true], err);
      await reveal("/after");
      // Only the command line speaks HTTP/2.
      assert.doesNotMatch(seen, /PRI \* HTTP\/2/);
    } finally {
      impostor.kill("SIGKILL");
      await Promise.all([impostor.status, read, impostor.stdin.abort()]);
    }
  });
};
