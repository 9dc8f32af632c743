/** E2B's SDK reaches a cluster by domain, over TLS, and through the node that does not have its sandboxes. */

import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";
import { writeCertificate } from "../../../agent/proxy/testing/certificate.ts";
import { e2bEndpoint } from "../../../agent/sandboxes/previews/api_route.ts";
import { RELAY_PORT } from "../../../runtime/contract/relay.ts";
import { LiveCluster } from "../../e2e/support/live_cluster.ts";
import { vmFlags } from "../../support/guest_kernel.ts";
import { busyboxImage } from "../../support/images.ts";
import { TestLan } from "../../support/lan.ts";
import { SandboxClient } from "../../support/sandbox_client.ts";
import { until } from "../../support/until.ts";
import { POOL, SETTLE_MS, untilReady } from "./setup.ts";

const DOMAIN = "apps.test";
const CLIENT = fileURLToPath(new URL("previews_client.ts", import.meta.url));
const BASH = { "bin/bash": { content: '#!/bin/sh\nexec /bin/sh "$@"\n', mode: 0o755 } };
const [FRONT, VISITOR] = [TestLan.address(0), TestLan.address(2)];

for (const runtime of ["runc", "vm"]) {
  Deno.test(`with ${runtime}, the SDK uses sandboxes and their previews by domain`, async (t) => {
    await using stack = new AsyncDisposableStack();
    const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
    const { certFile, keyFile } = await writeCertificate(dir, DOMAIN, `DNS:*.${DOMAIN}`);
    const flags = [
      "--cluster-base-url",
      DOMAIN,
      "--cluster-tls-cert",
      certFile,
      "--cluster-tls-key",
      keyFile,
    ];
    if (runtime === "vm") flags.push(...await vmFlags());
    const cluster = stack.use(await LiveCluster.start(2, { flags, spareHosts: 1 }));
    const [front, own] = cluster.agents;
    const visitor = cluster.lan.hosts[2];
    for (const agent of cluster.agents) await agent.load(busyboxImage({ layers: [BASH] }), "busybox:1");
    const token = (await front.ok("token", "create", "acme", "--role", "operate", "--scope", "acme-*"))
      .trim();
    const small = ["--runtime", runtime, "--mem", "128", "--disk", "64m", "--node", own.name];
    await front.ok("spawn", "busybox:1", "--name", POOL, "--pool", "1", ...small);

    const hostsFile = `${dir}/hosts`;
    await Deno.writeTextFile(hostsFile, `${FRONT} api.${DOMAIN}\n`);
    const story = async (...args: string[]) => {
      const inner = ["sh", "-c", 'mount --bind "$HOSTS_FILE" /etc/hosts && exec "$@"', "sh", Deno.execPath()];
      const { success, stdout, stderr } = await visitor.spawn(
        "unshare",
        ["--mount", ...inner, "run", "-A", "--no-check", "--cached-only", CLIENT, ...args],
        {
          env: {
            E2B_DOMAIN: DOMAIN,
            E2B_API_KEY: token,
            DENO_CERT: certFile,
            HOSTS_FILE: hostsFile,
            NODE: FRONT,
            NO_PROXY: "*",
          },
          stdout: "piped",
          stderr: "piped",
        },
      ).output();
      if (!success) assert.fail(`${new TextDecoder().decode(stderr)}\n${await cluster.logs()}`);
      return new TextDecoder().decode(stdout).trim();
    };
    /** Returns the body and the status. */
    const curl = async (label: string, { path = "/", key = "", node = FRONT } = {}) => {
      const args = ["-s", "-m", "90", "--noproxy", "*", "--cacert", certFile, "--connect-to", `::${node}:`];
      args.push("-H", `x-api-key: ${key}`, "-w", "%{http_code}", `https://${label}.${DOMAIN}${path}`);
      return (await visitor.runCommand({ program: "curl", args, timeoutMs: SETTLE_MS })).stdout;
    };
    const refusal = async (...args: string[]) => (await front.cli(args)).err;
    const web = ["busybox:1", "--runtime", "runc", "--mem", "16"];

    await t.step(
      "the host names are off, and cannot be turned on while a workload has what they need",
      async () => {
        assert.equal(await curl("api"), "000");
        for (
          const [flags, taken] of [
            [["--name", "api"], 'name "api"'],
            [["-p", "443:8080/tcp"], 'port "443"'],
          ] as const
        ) {
          const id = await front.spawn(...web, ...flags);
          assert.match(
            await refusal("settings", "set", "e2b-hosts", "api"),
            new RegExp(`${taken} belongs to ${id}`),
          );
          await front.ok("stop", id, "--grace", "0");
        }
        await front.ok("settings", "set", "e2b-hosts", "api");
        for (const flags of [["--name", "api"], ["-p", "443:8080/tcp"]]) {
          assert.match(await refusal("spawn", ...web, ...flags), /belongs to the setting e2b-hosts/);
        }
      },
    );

    await untilReady(own, 1);
    const id = await story("create");
    await t.step("commands and files are streamed", () => story("calls", id).then());

    await t.step(
      "the public host has only E2B's calls, for scoped tokens, and logs the visitor",
      async () => {
        assert.match(await curl("api", { path: "/sandboxes", key: front.token }), /needs a scope.*403$/);
        assert.match(await curl("api", { path: "/sandboxes", key: "wrong" }), /401$/);
        for (const path of ["/", "/metrics", "/v1/vms"]) {
          assert.match(await curl("api", { path, key: token }), /501$/);
        }
        assert.match(await front.ok("audit"), new RegExp(`${VISITOR}.*e2b POST`));
        const { host, port } =
          e2bEndpoint(JSON.parse(await front.ok("node", "info", "--json")).nodeId).address;
        assert.match(
          await front.curl("-H", `x-api-key: ${token}`, `http://${host}:${port}/sandboxes`),
          /only the node's proxy/,
        );
      },
    );

    await t.step("previews are off until they are turned on", async () => {
      assert.match(await curl(`8080-${id}`), /turned off.*404$/s);
      await front.ok("settings", "set", "e2b-hosts", "api", "previews");
      await story("previews", id);
      assert.match(await curl(`8080-${id}`, { node: TestLan.address(1) }), /^Hello.*200$/s);
      assert(!(await front.ok("list", "--json")).includes(id.slice(12)));
    });

    await t.step("a sandbox of /v1 has no previews, and its relay does not listen", async () => {
      const client = SandboxClient.on(own, token);
      const other = await client.create(POOL);
      assert.match(await curl(`8080-${other.replaceAll("-", "")}`), /was not found.*502$/s);
      const listening = (id: string) =>
        own.ok("exec", id.replaceAll("-", "").slice(0, 12), "netstat", "-ltn");
      assert.doesNotMatch(await listening(other), new RegExp(`:${RELAY_PORT}`));
      assert.match(await listening(id), new RegExp(`:${RELAY_PORT}`));
      await client.delete(other);
    });

    await t.step("a private preview needs its token", () => story("private").then());
    await t.step("a paused sandbox is not found", () => story("pause", id).then());
    await t.step("a new helper opens the relay again", () => story("killHelper", id).then());
    if (runtime === "runc") {
      await t.step("the proxy cuts no silent command, and no burst", async () => {
        await Promise.all([story("silence", id), story("burst", id)]);
      });
    }

    await t.step(
      "previews outlast their agent, and a request resumes a sandbox, also after a reboot",
      async () => {
        await own.end("SIGKILL");
        assert.match(await curl(`8080-${id}`), /^Hello.*200$/s);
        await own.run();
        await cluster.isWhole();
        await story("previews", id);

        const paused = await story("autoResume");
        await own.killMachine();
        const isUnreachable = async () => /node cannot be reached.*503$/s.test(await curl(`8080-${paused}`));
        await until("the node counts as unreachable", isUnreachable, SETTLE_MS);
        await own.loseState();
        await own.run();
        // The sandbox resumes without its processes.
        await until(
          "it has resumed",
          async () => /port is not open/.test(await curl(`8080-${paused}`)),
          SETTLE_MS,
        );
        await until(
          "the other one is gone",
          async () => /was not found/.test(await curl(`8080-${id}`)),
          SETTLE_MS,
        );
      },
    );

    await t.step("the ports close when the setting is removed", async () => {
      await front.ok("settings", "unset", "e2b-hosts");
      assert.equal(await curl("api"), "000");
    });
  });
}
