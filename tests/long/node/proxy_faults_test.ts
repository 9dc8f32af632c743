import assert from "node:assert/strict";
import { ProxyChild } from "../../../agent/proxy/process/child.ts";
import { writeCertificate } from "../../../agent/proxy/testing/certificate.ts";
import { LiveAgent } from "../../e2e/support/live_agent.ts";
import { Load } from "../../e2e/support/load.ts";
import { busyboxImage } from "../../support/images.ts";
import { until } from "../../support/until.ts";

const IMAGE = "test/page:1";

Deno.test("a node recovers from faults of its proxy and its agent", async (t) => {
  await using agent = await LiveAgent.prepare();
  const dir = await Deno.makeTempDir();
  await using _dir = { [Symbol.asyncDispose]: () => Deno.remove(dir, { recursive: true }) };
  const flags = agent.flags = [...agent.flags, "--access-log", `${dir}/access.log`];
  agent.wrapper = ["sh", "-c", 'PATH=$0:$PATH exec "$@"', dir];
  await agent.run();
  await agent.load(busyboxImage({ text: "page" }), IMAGE);
  const spawn = (name: string, ...more: string[]) =>
    agent.spawn(
      IMAGE,
      "--name",
      name,
      "--ports",
      "8080:8080",
      "--stop-timeout",
      "1s",
      "--mem",
      "64",
      ...more,
    );
  const serves = () => until("the page comes", async () => await agent.page("web") === "page");
  await spawn("web", "--network", "lab");
  await serves();

  await t.step("a request that came without an agent wakes its workload, and is logged", async () => {
    await agent.cli(["secret", "set", "word"], { stdin: "hush" });
    const id = await spawn("wiki", "--sleep-after", "1s", "--secret", "word", "--volume", "data:/data");
    await until("it sleeps", async () => (await agent.list()).some(({ status }) => status === "sleeping"));
    await agent.end("SIGTERM");
    const page = agent.curl("-H", "Host: wiki", "127.0.0.1:8080");
    await agent.run();
    assert.equal(await page, "page");
    await until(
      "it is logged",
      async () => /^wiki:.* 200 /m.test(await Deno.readTextFile(`${dir}/access.log`)),
    );
    await agent.ok("stop", id);
  });

  await t.step("no request fails if agents are killed during a takeover", async () => {
    await using load = new Load([agent.host], "web");
    const [old] = await ProxyChild.all(agent.stateDir);
    const moments = {
      "the new proxy runs": async () => (await agent.proxyPids()).length > 1,
      "the old proxy retires": () => old.kind === "",
    };
    old.kind = "another build";
    await agent.end("SIGKILL");
    for (const [moment, hasCome] of Object.entries(moments)) {
      const running = agent.run().catch(() => {});
      await until(moment, hasCome);
      await agent.end("SIGKILL");
      await running;
      await load.until(10);
    }
    await agent.run();
    await until("one proxy is left", async () => (await ProxyChild.all(agent.stateDir)).length === 1);
    assert.deepEqual((await load.end()).failures, []);
  });

  await t.step("check names a proxy that cannot be replaced, until it can", async () => {
    const isNamed = async () =>
      /^Critical: .* its proxy cannot start/m.test((await agent.cli(["check"])).out);
    await Deno.writeTextFile(`${dir}/pivot_root`, "#!/bin/sh\nexit 1\n", { mode: 0o755 });
    Deno.kill((await agent.proxyPids())[0], "SIGKILL");
    await until(
      "it is a condition",
      async () => (await Deno.readTextFile(agent.logFile)).includes("cannot serve"),
    );
    await until("check names it", isNamed);
    await Deno.remove(`${dir}/pivot_root`);
    await serves();
    await until("check is content", async () => !await isNamed());
  });

  await t.step("an adopted proxy gets and loses the certificate of the flags", async () => {
    const { certFile, keyFile } = await writeCertificate(dir, "web");
    const schemes = { https: ["--cluster-tls-cert", certFile, "--cluster-tls-key", keyFile], http: [] };
    for (const [scheme, tls] of Object.entries(schemes)) {
      await agent.end("SIGTERM");
      agent.flags = [...flags, ...tls];
      await agent.run();
      assert.equal(await agent.curl("-k", "-H", "Host: web", `${scheme}://127.0.0.1:8080`), "page");
    }
  });

  for (const [signal, fault] of [["SIGKILL", "ended"], ["SIGSTOP", "frozen"]] as const) {
    await t.step(`the next agent replaces a proxy that has ${fault} meanwhile`, async () => {
      await agent.end("SIGKILL");
      Deno.kill((await agent.proxyPids())[0], signal);
      await agent.run();
      assert.equal(await agent.page("web"), "page");
      assert.equal((await ProxyChild.all(agent.stateDir)).length, 1);
    });
  }
});
