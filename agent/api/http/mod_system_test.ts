import assert from "node:assert/strict";
import { once } from "node:events";
import net from "node:net";
import { create, fromJson, toJson } from "@bufbuild/protobuf";
import { Ajv2020 } from "ajv/dist/2020.js";
import { NodesStateResponseSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { MAX_FILE_BYTES } from "../../../runtime/contract/file_access.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { writeAll } from "../../../runtime/lib/streams.ts";
import { fake } from "../../../tests/support/fake.ts";
import { writeCertificate } from "../../proxy/testing/certificate.ts";
import { UnreadClient } from "../testing/unread.ts";
import { httpApp, type HttpAppOptions } from "./mod.ts";
import { MAX_BODY_BYTES } from "./route.ts";
import { localToken } from "../guard.ts";
import { listenHttp } from "./server.ts";
import { NO_AUDIT } from "../testing/no_audit.ts";
import { exchange } from "./testing.ts";
import { callName } from "../../rpc/access.ts";
import { JSON_LINES } from "../plain_streams.ts";
import { USER_CALLS } from "../user_calls.ts";
import { allMethods } from "../testing/methods.ts";

const HEAD = "POST /spawn HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n";

Deno.test("an oversized body is refused, a truncated one is the client's error", async () => {
  let counted = Promise.withResolvers<number>();
  const app = httpApp({
    api: {} as never,
    guard: { hosts: new Set() },
    files: {} as never,
    sandboxes: {} as never,
    outputs: {} as never,
    audit: NO_AUDIT,
    view: {} as never,
    log: silentLog,
    version: "test",
    services: [],
    ready: () => Promise.resolve(),
    metrics: () => Promise.resolve({ contentType: "text/plain", body: "" }),
    count: (status) => counted.resolve(status),
  });
  await using listener = await listenHttp(app, { address: { host: "127.0.0.1", port: 0 }, log: silentLog });
  const { port } = listener.address;
  const size = MAX_BODY_BYTES + 1;
  const large = `${HEAD}Transfer-Encoding: chunked\r\n\r\n${size.toString(16)}\r\n${"x".repeat(size)}\r\n`;
  assert.match(
    await exchange(port, large),
    /^HTTP\/1\.1 413 [^]*"error":"Cannot read the request body: at most /,
  );
  assert.equal(await counted.promise, 413);
  counted = Promise.withResolvers();
  const broken = net.connect(port, "127.0.0.1");
  broken.write(`${HEAD}Expect: 100-continue\r\nContent-Length: 100\r\n\r\n`);
  await once(broken, "data"); // the server waits for the body
  broken.destroy();
  assert.equal(await counted.promise, 400);
});

Deno.test("a refused upload is not reset, and a broken download is cut short", async () => {
  const app = httpApp(fake<HttpAppOptions>({
    guard: { hosts: new Set() },
    view: fake({}),
    logins: undefined,
    audit: NO_AUDIT,
    log: silentLog,
    count() {},
    files: fake({
      async *get() {
        yield { sizeBytes: 9, data: new TextEncoder().encode("half") };
        await Promise.reject(new Error("the node has failed"));
      },
    }),
  }));
  await using listener = await listenHttp(app, { address: { host: "127.0.0.1", port: 0 }, log: silentLog });
  const head = "/files?id=a&path=/b HTTP/1.1\r\nHost: localhost\r\n";
  assert.match(
    await exchange(listener.address.port, `GET ${head}\r\n`),
    /content-length: 9\r\n[^]*\r\nhalf$/i,
  );
  using client = await Deno.connect({ hostname: "127.0.0.1", port: listener.address.port });
  await writeAll(
    client,
    new TextEncoder().encode(`PUT ${head}Content-Length: ${MAX_FILE_BYTES + 1}\r\n\r\n`),
  );
  const answer = new Uint8Array(1_024);
  await client.read(answer);
  assert.match(new TextDecoder().decode(answer), /^HTTP\/1\.1 413 /);
  await writeAll(client, new Uint8Array(1));
  await writeAll(client, new Uint8Array(1 << 20));
});

Deno.test("only authorized calls protect a connection from eviction", async () => {
  await using undo = new AsyncDisposableStack();
  const dir = await Deno.makeTempDir();
  undo.defer(() => Deno.remove(dir, { recursive: true }));
  const files = await writeCertificate(dir, "localhost");
  for (const tls of [undefined, files]) {
    for (const token of [undefined, "the-token-of-this-agent"]) {
      let asked = Promise.withResolvers<void>();
      const gate = Promise.withResolvers<void>();
      const wait = () => {
        asked.resolve();
        return gate.promise;
      };
      const app = httpApp({
        api: { logs: async () => (await wait(), { $typeName: "l", logs: "text" }) } as never,
        guard: { hosts: new Set(), principalOf: token === undefined ? undefined : localToken(token) },
        files: {} as never,
        sandboxes: {} as never,
        outputs: {} as never,
        audit: NO_AUDIT,
        view: {} as never,
        log: silentLog,
        version: "test",
        services: [],
        ready: wait,
        metrics: async () => (await wait(), { contentType: "text/plain", body: "" }),
        count: () => asked.resolve(),
      });
      await using listener = await listenHttp(app, {
        address: { host: "127.0.0.1", port: 0 },
        tls,
        log: silentLog,
        maxConnections: 2,
      });
      const curl = async (path: string, ...args: string[]) => {
        asked = Promise.withResolvers();
        const url = `${tls ? "https" : "http"}://127.0.0.1:${listener.address.port}${path}`;
        const output = new Deno.Command("curl", { args: ["-s", "-k", "-w", "%{http_code}", ...args, url] })
          .output();
        await Promise.race([asked.promise, output]);
        return async () => new TextDecoder().decode((await output).stdout).slice(-3);
      };
      const call = await curl(
        "/logs",
        ...token === undefined ? [] : ["-H", `Authorization: Bearer ${token}`],
      );
      const { port } = listener.address;
      using refused = await UnreadClient.connect({ port, certFile: tls?.certFile, protocol: "http/1.1" });
      await refused.write("GET /openapi.json HTTP/1.1\r\nHost: elsewhere\r\n\r\n");
      assert.match(new TextDecoder().decode(await refused.read(1_000)), /^HTTP\/1\.1 403 /);
      const strangers = [];
      // An agent that demands no token authorizes a scrape like any other call.
      const scrape = token === undefined ? "/readyz" : "/metrics";
      for (const path of ["/readyz", scrape, "/readyz"]) strangers.push(await curl(path));
      gate.resolve();
      assert.equal(await call(), "200");
      const answers = await Promise.all(strangers.map((answer) => answer()));
      assert.deepEqual(answers, ["000", "000", "200"]);
      await refused.drain(); // with TLS, the connection stays open until it is evicted
    }
  }
});

/** Returns the JSON that an app without tokens answers to a GET. Its cluster has these nodes. */
async function get(path: string, list = create(NodesStateResponseSchema)) {
  const app = httpApp({
    api: { list: () => list } as never,
    guard: { hosts: new Set() },
    files: {} as never,
    sandboxes: {} as never,
    outputs: {} as never,
    audit: NO_AUDIT,
    view: {} as never,
    log: silentLog,
    version: "test",
    services: [...new Set((await allMethods()).map(({ parent }) => parent))],
    ready: () => Promise.resolve(),
    metrics: () => Promise.resolve({ contentType: "text/plain", body: "" }),
    count() {},
  });
  const client = { host: "127.0.0.1", signal: new AbortController().signal, accepted() {} };
  return JSON.parse(await (await app.request(`http://localhost${path}`, {}, client)).text());
}

const LIST = create(NodesStateResponseSchema, {
  states: [{
    node: { id: "n1" },
    incarnation: 7n,
    publicKey: Uint8Array.of(1),
    cordoned: true,
    beacon: { latencyMs: 0.5 },
    tombstones: [{ id: "old", generation: 2n }],
    workloads: [{
      generation: 3n,
      createdAtMs: 4n,
      sourceRequest: { ports: { 80: 8080 }, env: ["A"], labels: { generation: "blue" } },
    }],
  }],
});

Deno.test("the list has numbers where upstream has them, and labels stay text", async () => {
  const [{ workloads: [workload], tombstones }] = (await get("/list", LIST)).response.states;
  assert.deepEqual([workload.generation, workload.created_at_ms, tombstones[0].generation], [3, 4, 2]);
  assert.deepEqual(workload.source_request.labels, { generation: "blue" });
});

Deno.test("responses over HTTP and Connect match the OpenAPI document", async () => {
  const { paths, components } = await get("/openapi.json");
  // The document allows unknown fields, so that a wrong name would go unnoticed.
  for (const schema of Object.values<object>(components.schemas)) {
    Object.assign(schema, { additionalProperties: false });
  }
  const validator = (path: string) => {
    const { schema } = paths[path].post.responses[200].content["application/json"];
    return new Ajv2020({ strict: false }).compile({ ...schema, components });
  };
  const [http, connect] = ["/list", "/cluster.services.api.ClusterService/List"].map(validator);
  const [plain, canonical] = [await get("/list", LIST), toJson(NodesStateResponseSchema, LIST)];
  assert(!http({ response: canonical }) && !connect(plain.response));
  assert(http(plain), JSON.stringify(http.errors));
  assert(connect(canonical), JSON.stringify(connect.errors));
});

Deno.test("the OpenAPI document has the methods of each path, and rollouts", async () => {
  const { paths } = await get("/openapi.json");
  assert.deepEqual(Object.keys(paths["/stop"]), ["post", "get", "delete"]);
  assert.deepEqual([paths["/healthz"].get.security, paths["/list"].get.security], [[], undefined]);
  assert("/hypercore.v1.AppService/List" in paths && !("/hypercore.v1.WorkloadService/Exec" in paths));
  for (const name of ["Deploy", "Update", "Scale", "Rollback"]) {
    const { responses } = paths[`/hypercore.v1.AppService/${name}`].post;
    assert.deepEqual(Object.keys(responses), ["200", "422", "default"]);
  }
});

Deno.test("the OpenAPI document lists the users' calls, in groups and with valid examples", async () => {
  const { paths, tags, components } = await get("/openapi.json");
  const methods = new Map(
    (await allMethods()).map((each) => [`/${each.parent.typeName}/${each.name}`, each]),
  );
  assert.deepEqual(
    Object.keys(paths).flatMap((path) => methods.has(path) ? callName(methods.get(path)!) : []),
    Object.values(USER_CALLS).flatMap(({ examples }) => Object.keys(examples)),
  );
  assert(!("/hypercore.v1.AppService/GetFolders" in paths));
  for (const schema of Object.values<object>(components.schemas)) {
    Object.assign(schema, { additionalProperties: false });
  }
  const ajv = new Ajv2020({ strict: false, validateFormats: false }).addSchema({ components }, "api");
  const check = (path: string, { schema, example }: { schema: { $ref?: string }; example: unknown }) =>
    assert(ajv.validate(schema.$ref ? `api${schema.$ref}` : schema, example), `${path}: ${ajv.errorsText()}`);
  for (const [path, operations] of Object.entries<object>(paths)) {
    for (const { tags: [group], parameters = [], requestBody } of Object.values(operations)) {
      assert(tags.some(({ name }: { name: string }) => name === group), path);
      for (const each of [...parameters, ...Object.values(requestBody?.content ?? {})]) check(path, each);
      const method = methods.get(path);
      if (method !== undefined) fromJson(method.input, requestBody.content["application/json"].example);
    }
  }
  assert.equal(paths["/files"].put.requestBody.content["application/octet-stream"].schema.format, "binary");
  assert(JSON_LINES in paths["/hypercore.v1.LogService/Read"].post.responses[200].content);
});

Deno.test("the OpenAPI document has unique operation ids, and the protos' comments", async () => {
  const { paths, components: { schemas } } = await get("/openapi.json");
  const ids = Object.values<object>(paths).flatMap(Object.values).map(({ operationId }) => operationId);
  assert.equal(new Set(ids.filter(Boolean)).size, ids.length);
  assert.match(paths["/hypercore.v1.AppService/Scale"].post.description, /^Changes the number of replicas/);
  assert.match(schemas["hypercore.v1.Plan"].description, /^Differences between/);
  assert.equal(
    schemas["hypercore.v1.DeployRequest"].properties.dryRun.description,
    "Whether to only report what the deployment would change, without changing anything.",
  );
});

Deno.test("only a client on loopback reads metrics without a token, and gets no series with names", async () => {
  const scrape = async (host: string, headers: Record<string, string> = {}) => {
    const app = httpApp(fake<HttpAppOptions>({
      guard: { hosts: new Set(), principalOf: localToken("token") },
      audit: NO_AUDIT,
      log: silentLog,
      metrics: (part) => Promise.resolve({ contentType: "text/plain", body: part }),
      count() {},
    }));
    const client = { host, signal: new AbortController().signal, accepted() {} };
    const response = await app.request("http://localhost/metrics", {
      headers: { host: "localhost", ...headers },
    }, client);
    return response.ok ? await response.text() : response.status;
  };
  assert.deepEqual([await scrape("127.0.0.1"), await scrape("192.0.2.1")], ["unnamed", 401]);
  assert.equal(await scrape("127.0.0.1", { authorization: "Bearer token" }), "all");
  assert.equal(await scrape("127.0.0.1", { authorization: "Bearer wrong" }), 401);
});
