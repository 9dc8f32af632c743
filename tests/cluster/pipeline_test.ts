import assert from "node:assert/strict";
import { generate } from "openapi-typescript-codegen";
import { create } from "@bufbuild/protobuf";
import { appService, type AppServiceOptions } from "../../agent/apps/service/app_service.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import { DeployRequestSchema } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { fake } from "../support/fake.ts";
import { freePort } from "../support/free_port.ts";
import { until } from "../support/until.ts";
import { callContext, startNodes, type TestNode, untilRecordsAgree } from "./nodes.ts";

const LOCAL = "the-token-in-the-data-dir";

const COMPOSE = `
services:
  web:
    image: web:1
    mem_limit: 64m
    environment: {PASSWORD: open-sesame}
    configs: [site]
    healthcheck: {test: [CMD, "true"], start_interval: 100ms}
configs: {site: {content: listen}}
`;

const PROGRAM = `
import { Hypercore } from "./client/Hypercore.ts";
const [BASE, TOKEN, request] = Deno.args;
const { outcome } = await new Hypercore({ BASE, TOKEN }).applications.appServiceDeploy(JSON.parse(request));
console.log(outcome.revision);
`;

async function run(program: string, options: Deno.CommandOptions) {
  const { code, stdout, stderr } = await new Deno.Command(program, {
    env: { no_proxy: "*", NO_PROXY: "*" },
    ...options,
  }).output();
  return { code, out: new TextDecoder().decode(stdout), err: new TextDecoder().decode(stderr) };
}

Deno.test("a pipeline needs only curl and a token with a scope", async ({ step }) => {
  await using cluster = await startNodes(["n1", "n2"], () => ({ parts: { token: LOCAL } }));
  const { nodes, nodes: [n1, n2] } = cluster, dir = `${n1.dataDir}/shop`;
  const [http, api] = [n2.running.httpAddress, n2.running.apiAddress].map(({ port }) =>
    `http://127.0.0.1:${port}`
  );
  for (const { engine } of nodes) {
    engine.onExec = withoutShell();
    engine.images = new Set(["web:1", "web:2"]);
  }
  type Options = { token?: string; base?: string; flags?: string[]; signal?: AbortSignal };
  const curl = async (path: string, { token, base = http, flags = [], signal }: Options) => {
    const args = ["-s", "--fail-with-body", "-w", "%{stderr}%{http_code}", "--oauth2-bearer", token!];
    const { code, out, err } = await run("curl", { args: [...args, ...flags, base + path], signal });
    return { code, status: Number(err), text: out, body: JSON.parse(out || "{}") };
  };
  const newToken = async (name: string, role: string): Promise<string> => {
    const flags = [
      "--json",
      JSON.stringify({ name, role, scope: "shop", images: role === "read" ? [] : ["web"] }),
    ];
    return (await curl("/hypercore.v1.TokenService/Create", { token: LOCAL, flags })).body.token;
  };
  const token = await newToken("ci", "operate");
  const call = (method: string, body: object, { flags = [], ...options }: Options = {}) =>
    curl(`/hypercore.v1.AppService/${method}`, {
      token,
      ...options,
      flags: [...flags, "--json", JSON.stringify(body)],
    });
  const ok = async (method: string, request: object, options?: Options) => {
    const { code, status, text, body } = await call(method, request, options);
    assert.deepEqual([code, status], [0, 200], text);
    return body;
  };
  const shop = { application: "shop" };
  const state = async () => (await ok("List", shop)).applications[0];
  const untilRunning = (images: string) =>
    until(`"${images}" runs`, async () => {
      const all = (await Promise.all(nodes.map(({ engine }) => engine.list()))).flat();
      return all.filter(({ status }) => status === "running").map(({ image }) => image).sort().join(" ") ===
        images;
    });
  Deno.mkdirSync(dir);
  Deno.writeTextFileSync(`${dir}/compose.yaml`, COMPOSE);
  const printed = await runCli(["deploy", "--print-request", "--yes"], { cwd: dir });
  assert.equal(printed.code, 0, printed.err);
  const request = JSON.parse(printed.out);
  const withTemplate = (fields: object) => {
    const changed = structuredClone(request);
    Object.assign(changed.application.services[0].template, fields);
    return changed;
  };

  await step("it deploys, changes the image, scales and rolls back", async () => {
    assert.deepEqual(Object.keys(await ok("Deploy", { ...request, dryRun: true })), ["plan"]);
    const { plan, outcome } = await ok("Deploy", request);
    assert.deepEqual([plan.changes[0].action, outcome.revision], ["create", "1"]);
    await untilRunning("web:1");
    await ok(
      "Update",
      { id: "shop/web", imageRef: "web:2" },
      { base: api, flags: ["--http2-prior-knowledge"] },
    );
    await untilRunning("web:2");
    await ok("Scale", { ...shop, replicas: { web: 2 } }, { base: api });
    await untilRunning("web:2 web:2");
    await ok("Rollback", { ...shop, revision: 1 });
    await untilRunning("web:1");
  });

  await step("an explicit 0 runs no replica, and an absent number runs one", async () => {
    const services = [{ ...request.application.services[0], replicas: 0 }];
    await ok("Deploy", { application: { ...request.application, services } });
    await untilRunning("");
    assert.equal(request.application.services[0].replicas, undefined);
    await ok("Deploy", request);
    await untilRunning("web:1");
  });

  await step("the JSON describes the same services as its Compose file", async () => {
    const env = { HYPERCORE_API: api, HYPERCORE_TOKEN: token };
    const { out, err } = await runCli(["up", "--dry-run"], { cwd: dir, env });
    assert.match(out, /= web +keep/, out + err);
  });

  await step("bad and forbidden requests are refused with their field, and change nothing", async () => {
    await untilRecordsAgree(nodes);
    const { revisions } = await state();
    const refused: [string, object, RegExp, Options?][] = [
      ["Deploy", {}, /^400 .*application/],
      ["Deploy", withTemplate({ imageReff: "web:2" }), /^400 .*imageReff/],
      ["Deploy", withTemplate({ memory: "much" }), /^400 .*memory/],
      ["Deploy", { ...request, pullPolicy: "often" }, /^400 .*pull_policy/],
      ["Update", { id: "shop/web", imageRef: "web:" }, /^400 .*image_ref/],
      ["Update", { imageRef: "web:2" }, /^400 .*"id"/, { token: LOCAL }],
      ["Scale", { ...shop, replicas: { web: -1 } }, /^400 .*replicas/],
      ["Scale", shop, /^400 .*"replicas"/],
      ["Rollback", { ...shop, revision: "last" }, /^400 .*revision/],
      ["Rollback", { application: "bank" }, /^403 .*bank/],
      ["Deploy", withTemplate({ imageRef: "other:1" }), /^403 .*other/],
      ["Rollback", shop, /^403 .*operate/, { token: await newToken("ann", "read") }],
      ["Rollback", shop, /^401 /, { token: "wrong" }],
      ["Rollback", shop, /^415 .*application\/json/, { flags: ["-H", "content-type: text/plain"] }],
    ];
    for (const [method, wrong, expected, options] of refused) {
      const { status, body } = await call(method, wrong, options);
      assert.match(`${status} ${body.message}`, expected);
    }
    assert.deepEqual((await state()).revisions, revisions);
  });

  await step("a failed rollout fails curl, and the old version runs on", async () => {
    const { code, status, body, text } = await call("Update", { id: "shop/web", imageRef: "web:3" });
    assert.deepEqual([code, status, body.code], [22, 422, "aborted"], text);
    assert.match(body.message, /Cannot pull image "web:3"/);
    assert.equal(body.outcome.problem, body.message);
    await untilRunning("web:1");
  });

  await step("a rollout outlasts a client that disconnects, and one that loses its token", async () => {
    const next = withTemplate({ imageRef: "web:2" }), client = new AbortController();
    const leaver = await newToken("bob", "operate");
    {
      using _held = holdStarts(nodes);
      const leaving = call("Deploy", next, { signal: client.signal });
      await until("the rollout has begun", async () => (await state()).status === "rolling out");
      client.abort();
      assert.notEqual((await leaving).code, 0);
      const revoked = call("Deploy", next, { token: leaver });
      await until("the call is accepted", () => auditOf(n2).includes("bob AppService/Deploy shop ok"));
      await curl("/hypercore.v1.TokenService/Remove", { token: LOCAL, flags: ["--json", '{"name": "bob"}'] });
      const { status, body } = await revoked;
      assert.deepEqual([status, body.code, body.outcome], [422, "unauthenticated", undefined]);
      assert.match(body.message, /may continue/);
    }
    await untilRunning("web:2");
  });

  await step("a client that is generated from the OpenAPI document deploys", async () => {
    const { body: input } = await curl("/openapi.json", { token });
    await generate({ input, output: `${dir}/client`, clientName: "Hypercore" });
    Deno.writeTextFileSync(`${dir}/main.ts`, PROGRAM);
    const args = [
      "run",
      "--no-config",
      "--allow-net",
      "--sloppy-imports",
      "main.ts",
      http,
      token,
      printed.out,
    ];
    const { code, out, err } = await run(Deno.execPath(), { args, cwd: dir });
    assert.equal(code, 0, err);
    assert.equal(out.trim(), (await state()).revision);
    await untilRunning("web:1");
  });

  await step("logs are streamed as lines of JSON, with an error as the last line", async () => {
    const read = (body: object, bearer = token) =>
      fetch(`${http}/hypercore.v1.LogService/Read`, {
        method: "POST",
        headers: { "content-type": "application/json", authorization: `Bearer ${bearer}` },
        body: JSON.stringify(body),
      });
    const [id] = (await state()).services[0].workloadIds;
    for (const { engine } of nodes) {
      if ((await engine.list()).some((each) => each.id === id)) engine.writeLog(id, "hello\n");
    }
    const logs = await (await read({ names: ["shop"] })).text();
    const [start, first] = logs.trimEnd().split("\n").map((line) => JSON.parse(line));
    assert.deepEqual(
      [start.start.isGroup, first.lines.name, atob(first.lines.data)],
      [true, "shop/web.1", "hello\n"],
    );
    const foreign = await read({ names: ["bank"] });
    assert.deepEqual([foreign.status, (await foreign.json()).code], [404, "not_found"]);

    const following = await read({ names: ["shop"], follow: true }, await newToken("eve", "operate"));
    await curl("/hypercore.v1.TokenService/Remove", { token: LOCAL, flags: ["--json", '{"name": "eve"}'] });
    const last = (await following.text()).trimEnd().split("\n").at(-1)!;
    assert.equal(JSON.parse(last).error.code, "unauthenticated");
  });

  await step("List shows a sleeping service as sleeping", async () => {
    const ports = { [freePort()]: 80 };
    await ok("Deploy", withTemplate({ ports, sleepAfterMs: 1000 }), { token: LOCAL });
    await until("it sleeps", async () => (await state()).status === "sleeping");
    const [{ ready, sleeping }] = (await state()).services;
    assert.deepEqual({ ready, sleeping }, { ready: 1, sleeping: 1 });
    await ok("Deploy", request);
  });

  await step("it restarts, stops, starts and removes", async () => {
    for (const method of ["Restart", "Stop", "Start", "Remove"]) {
      assert("outcome" in await ok(method, shop), method);
    }
    await untilRunning("");
  });

  await step("the audit log has the calls, and no secret", async () => {
    await until("the last call is recorded", () => auditOf(n2).includes("ci AppService/Remove shop ok"));
    for (const method of ["Deploy", "Scale", "Rollback"]) {
      assert(auditOf(n2).includes(`ci AppService/${method} shop ok`), method);
    }
    assert.doesNotMatch(Deno.readTextFileSync(`${n2.dataDir}/audit.jsonl`), /open-sesame/);
  });
});

Deno.test("a printed request gets no empty volume in place of a shared one", async () => {
  const homes = { volumesSharedWith: () => [{ volume: "proxy_certs", dockerVolume: "certs" }] };
  const services = [{ template: { mounts: [{ type: "volume" as const, source: "certs" }] } }];
  const request = create(DeployRequestSchema, { application: { name: "shop", services } });
  const events = appService(fake<AppServiceOptions>({ homes })).deploy(
    request,
    callContext(new AbortController().signal),
  );
  await assert.rejects(Array.fromAsync(events), /shares the volume certs; use "hypercore up"/);
});

/** Keeps the nodes from creating containers, until disposal. */
function holdStarts(nodes: readonly TestNode[]): Disposable {
  const { promise, resolve } = Promise.withResolvers<void>();
  for (const { engine } of nodes) {
    const create = engine.create.bind(engine);
    engine.create = (...args) => promise.then(() => create(...args));
  }
  return { [Symbol.dispose]: resolve };
}

/** Returns the entries of a node's audit log as "WHO CALL OBJECT RESULT". */
function auditOf({ dataDir }: TestNode): string[] {
  return Deno.readTextFileSync(`${dataDir}/audit.jsonl`).split("\n").slice(0, -1).map((line) => {
    const { who, call, object, result } = JSON.parse(line);
    return `${who} ${call} ${object} ${result}`;
  });
}
