import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { fileURLToPath } from "node:url";
import { LiveAgent } from "../../e2e/support/live_agent.ts";
import { busyboxImage, ociLayoutTar } from "../../support/images.ts";
import { AS_ON_A_MAC } from "./imitated_mac.ts";

const ROOT = fileURLToPath(new URL("../../..", import.meta.url));
/** Code before the client's own, which ends it at any use of FFI. */
const WITHOUT_FFI = 'Deno.dlopen = () => { console.trace("FFI"); Deno.exit(99); };\n';
const COMPOSE = `services:
  web:
    build: .
    command: [sleep, "1000"]
    stop_signal: SIGKILL
    environment: [GREETING]
    volumes: ["./conf:/conf:ro", "./large:/large:ro", "./data:/data"]
`;

Deno.test("the npm package is a client that needs neither /proc, GNU tools nor FFI", async (t) => {
  await using agent = await LiveAgent.start();
  using stack = new DisposableStack();
  const home = stack.adopt(Deno.makeTempDirSync(), (dir) => Deno.removeSync(dir, { recursive: true }));
  const sh = (script: string) => execFileSync("sh", ["-ec", script, ROOT], { cwd: home, encoding: "utf8" });
  const installed = `${home}/lib/node_modules/Hypercore-client`;
  sh(`npm install --global --prefix . --ignore-scripts "$("$0/tools/client.sh" .)"
    ln -s "$(node -p process.execPath)" bin/node
    mkdir -p shop/conf shop/data shop/large; cd shop; echo FROM scratch >Dockerfile; echo GREETING=hello >vars
    echo set >conf/a; echo seeded >data/a; seq 500000 >large/a`);
  Deno.writeTextFileSync(`${installed}/main.js`, WITHOUT_FFI + Deno.readTextFileSync(`${installed}/main.js`));
  Deno.writeTextFileSync(`${home}/shop/compose.yaml`, COMPOSE);
  Deno.writeFileSync(`${home}/image.tar`, ociLayoutTar([{ image: busyboxImage() }]));
  const docker = '#!/bin/sh\ncase $1 in build) echo "$*" ;; image) exec /bin/cat "$HOME/image.tar" ;; esac\n';
  Deno.writeTextFileSync(`${home}/bin/docker`, docker, { mode: 0o755 });
  sh("chown -R 65534:65534 .");

  const start = (args: string[], env: Record<string, string> = {}) =>
    agent.host.spawn("unshare", ["--mount", "sh", "-ec", AS_ON_A_MAC, home, "hypercore", ...args], {
      cwd: `${home}/shop`,
      clearEnv: true,
      env: { PATH: Deno.env.get("PATH")!, ...env },
      stdin: "null",
      stdout: "piped",
      stderr: "piped",
    });
  const run = async (line: string, { code = 0, env = {} } = {}) => {
    const result = await start(line.split(" "), env).output();
    const text = new TextDecoder().decode(result.stdout) + new TextDecoder().decode(result.stderr);
    assert.equal(result.code, code, `${line}: ${text}`);
    return text;
  };

  await t.step("it passes the self-test", () => void sh('"$0/tools/self-test.sh" bin/hypercore'));
  await t.step("a token with a scope builds for the nodes, and deploys with local files", async () => {
    const token = (await agent.ok("token", "create", "ci", "--role", "operate", "--scope", "shop")).trim();
    await run("context add ci --api 127.0.0.1:8000", { env: { HYPERCORE_TOKEN: token } });
    await run("context use ci");
    assert.match(await run("up -d --yes --env-file vars"), /^build --platform linux\/a(md|rm)64 /m);
    assert.equal(await run("exec -T web cat /conf/a /data/a"), "set\nseeded\n");
    assert.equal(await run("exec -T web tail -n 1 /large/a"), "500000\n");
    assert.match(await run("exec -T web env"), /^GREETING=hello$/m);
  });
  await t.step("cp copies in both directions, also a sparse file", async () => {
    await run("cp large web:/data/copy");
    await run("exec -T web dd if=/conf/a of=/data/copy/sparse bs=1M seek=64");
    await run("cp web:/data/copy back");
    assert.equal(
      sh("cd shop; cmp large/a back/a; wc -c <back/sparse; tail -c 4 back/sparse"),
      "67108868\nset\n",
    );
  });
  await t.step("a signal reaches the client, and the exit code comes back", async () => {
    await run("exec -T web false", { code: 1 });
    const child = start(["exec", "-T", "web", "sh", "-c", "echo ready; sleep 1000"]);
    await child.stdout.getReader().read();
    child.kill("SIGINT");
    const { code } = await child.status;
    assert.equal(code, 130);
  });
  await t.step("the everyday commands work", async (t) => {
    assert.match(await run("check shop", { code: 2 }), /shop\/web is running/);
    const env = { HYPERCORE_TOKEN: agent.token };
    for (
      const line of [
        ...["help", "config", "completion zsh", "ps", "apps", "logs web", "inspect web"],
        ...["volume list", "image list", "build", "run --rm web true", "restart", "backup list shop"],
        ...["checkout shop ../second", "deploy --yes", "rollback --yes"],
        ...["stop", "down --volumes --yes"],
      ]
    ) await t.step(line, async () => void await run(line, { env }));
  });
  await t.step("what needs a node's executable names the remedy", async () => {
    assert.match(await run("node add root@127.0.0.1", { code: 1 }), /only a client; .* with --binary/);
    assert.match(await run("agent", { code: 126 }), /only a client; a node needs/);
  });
  await t.step("a start on Windows names WSL", async () => {
    Deno.writeTextFileSync(
      `${home}/windows.cjs`,
      'Object.defineProperty(process, "platform", { value: "win32" });',
    );
    const env = { NODE_OPTIONS: `--require=${home}/windows.cjs` };
    assert.match(await run("ps", { code: 126, env }), /does not run on Windows itself; set up WSL/);
  });
});
