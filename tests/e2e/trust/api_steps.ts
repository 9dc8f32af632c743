import assert from "node:assert/strict";
import { ClusterService } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { ImageService } from "../../../proto/gen/hypercore/v1/image_pb.ts";
import { NodeService } from "../../../proto/gen/hypercore/v1/node_pb.ts";
import { WorkloadService } from "../../../proto/gen/hypercore/v1/workload_pb.ts";
import { ApiByCurl } from "../support/api_by_curl.ts";
import { API_PORT, HTTP_PORT, type LiveAgent } from "../support/live_agent.ts";
import { allArguments } from "../support/processes.ts";
import { IMAGE, type Steps } from "./trust_cluster.ts";

const API = "http://127.0.0.1:8000";
const HTTP = "http://127.0.0.1:8001";
const SPAWN = `${API}/cluster.services.api.ClusterService/Spawn`;
const JSON_TYPE = "content-type: application/json";
const REQUEST = JSON.stringify({ image_ref: IMAGE, memory: 64 });
const UNAUTHENTICATED = "16";

/** Returns status and body of a response. */
async function ask(agent: LiveAgent, ...args: string[]): Promise<{ status: number; body: string }> {
  const text = await agent.curl("-w", "\n%{http_code}", ...args);
  const cut = text.lastIndexOf("\n");
  return { status: Number(text.slice(cut + 1)), body: text.slice(0, cut) };
}

export const steps: Steps = async (test, trust) => {
  const { agents: [, agent], neighbor: id } = trust;
  const api = new ApiByCurl(agent);
  const ids = async () => (await agent.list()).map(({ id }) => id).sort();
  const before = await ids();
  const own = ["-H", `authorization: Bearer ${api.token}`];
  const dryRun = JSON.stringify({ image_ref: IMAGE, memory: 64, dry_run: true });
  for (const url of [SPAWN, `${HTTP}/spawn`]) {
    assert.equal((await ask(agent, ...own, "-H", JSON_TYPE, "-d", dryRun, url)).status, 200, url);
  }
  await test.step("requests without a valid token are rejected", (t) => withoutToken(t, api, id));
  await test.step("cross-origin requests of browsers are rejected, even with the token", () =>
    crossOrigin(api));
  await test.step("ids are validated", (t) => invalidIds(t, api));
  assert.deepEqual(await ids(), before, "nothing has changed");
};

async function withoutToken(t: Deno.TestContext, api: ApiByCurl, id: string): Promise<void> {
  const { agent } = api;

  await t.step("the token file is private, and no process has the token as an argument", async () => {
    const { mode, uid } = await Deno.stat(`${agent.dir}/data/token`);
    assert.deepEqual([mode! & 0o777, uid], [0o600, 0]);
    assert(!allArguments().includes(api.token));
    assert(!(await Deno.readTextFile(agent.logFile)).includes(api.token));
  });

  const attempts: Record<string, { headers?: Record<string, string>; query?: string }> = {
    none: {},
    another: { headers: { authorization: "Bearer 00000000000000000000000000000000" } },
    "a part of it": { headers: { authorization: `Bearer ${api.token.slice(0, -1)}` } },
    "it as a password": { headers: { authorization: `Basic ${btoa(`x:${api.token}`)}` } },
    "it in the query": { query: `token=${api.token}` },
  };

  await t.step("methods of the API, by Connect and by gRPC", async () => {
    for (const service of [ClusterService, WorkloadService, ImageService, NodeService]) {
      for (const { name } of service.methods) {
        for (const [what, { headers, query }] of Object.entries(attempts)) {
          const path = `/${service.typeName}/${name}${query ? `?${query}` : ""}`;
          const { status, text } = await agent.request({
            port: API_PORT,
            path,
            headers: { ...headers, "content-type": "application/json" },
            body: JSON.stringify({ id }),
          });
          assert.deepEqual([status, JSON.parse(text).code], [401, "unauthenticated"], `${path} with ${what}`);
        }
        const url = `${API}/${service.typeName}/${name}`;
        const flags = [
          "--http2-prior-knowledge",
          "-H",
          "content-type: application/grpc",
          "-H",
          "te: trailers",
        ];
        const answer = await agent.curl(...flags, "-D", "-", "-X", "POST", url);
        assert.equal(/^grpc-status: (\d+)/m.exec(answer)?.[1], UNAUTHENTICATED, `${url}: ${answer}`);
      }
    }
  });

  await t.step("routes of the HTTP API", async () => {
    for (const path of ["/spawn", `/stop?id=${id}`, "/list", `/logs?id=${id}`, "/openapi.json", "/nothing"]) {
      for (const [what, { headers, query }] of Object.entries(attempts)) {
        const target = query ? `${path}${path.includes("?") ? "&" : "?"}${query}` : path;
        for (const method of ["GET", "POST", "DELETE", "OPTIONS"]) {
          const { status } = await agent.request({ port: HTTP_PORT, method, path: target, headers });
          assert.equal(status, 401, `${method} ${path} with ${what}`);
        }
      }
    }
    for (const path of ["/healthz", "/readyz", "/metrics"]) {
      assert.equal((await ask(agent, `${HTTP}${path}`)).status, 200, path);
    }
  });
}

async function crossOrigin(api: ApiByCurl): Promise<void> {
  const { agent } = api;
  const bearer = ["-H", `authorization: Bearer ${api.token}`];
  const attempts: Record<string, [string[], number]> = {
    "foreign origin": [["-H", JSON_TYPE, "-H", "origin: http://evil.example"], 403],
    "origin of a sandbox": [["-H", JSON_TYPE, "-H", "origin: null"], 403],
    "origin of a workload": [["-H", JSON_TYPE, "-H", "origin: http://0123456789ab.example.com:8080"], 403],
    "another site": [["-H", JSON_TYPE, "-H", "sec-fetch-site: cross-site"], 403],
    "DNS rebinding": [["-H", JSON_TYPE, "-H", "host: rebound.evil.example:8000"], 403],
    "host like ours": [["-H", JSON_TYPE, "-H", "host: 127.0.0.1.evil.example"], 403],
    "JSON as text": [["-H", "content-type: text/plain"], 415],
    "form": [["-H", "content-type: application/x-www-form-urlencoded"], 415],
    "multipart form": [["-H", "content-type: multipart/form-data; boundary=x"], 415],
    "no content type": [["-H", "content-type:"], 415],
  };
  for (const [what, [headers, expected]] of Object.entries(attempts)) {
    for (const url of [SPAWN, `${HTTP}/spawn`]) {
      const { status, body } = await ask(agent, ...bearer, ...headers, "-d", REQUEST, url);
      assert.equal(status, expected, `${what} at ${url}: ${body}`);
    }
  }
  // The response to a preflight request must not allow the origin, whatever its status.
  const preflight = [
    "-X",
    "OPTIONS",
    "-H",
    "origin: http://evil.example",
    "-H",
    "access-control-request-method: POST",
  ];
  for (const url of [SPAWN, `${HTTP}/spawn`]) {
    assert(!/access-control-allow/i.test(await agent.curl("-D", "-", ...preflight, url)), url);
  }
  // Browsers send such requests for a link or an image of another site.
  const link = ["-H", "sec-fetch-site: cross-site", "-H", "sec-fetch-mode: no-cors"];
  assert.equal((await ask(agent, ...bearer, ...link, `${HTTP}/stop?id=0123456789ab`)).status, 403);
  assert.equal((await ask(agent, "-H", "host: evil.example", `${HTTP}/metrics`)).status, 403);
}

async function invalidIds(t: Deno.TestContext, api: ApiByCurl): Promise<void> {
  const { agent } = api;
  const headers = { authorization: `Bearer ${api.token}` };
  const ids = [
    "../../etc/shadow",
    "..%2f..%2fetc%2fshadow",
    "/etc/shadow",
    "-rf",
    "a\nb",
    "a\0b",
    "$(id)",
    "é",
    "x".repeat(5000),
  ];

  await t.step("an id that is a path, a flag or a shell word", async () => {
    for (const id of ids) {
      for (
        const method of [
          "cluster.services.api.ClusterService/Stop",
          "cluster.services.api.ClusterService/Logs",
          "hypercore.v1.WorkloadService/Inspect",
        ]
      ) {
        const { status, text: body } = await agent.call(method, { id });
        assert.deepEqual(
          [status, JSON.parse(body).code],
          [400, "invalid_argument"],
          `${method} of ${id}: ${body}`,
        );
        assert(!body.includes("root:"), body);
      }
      for (const path of ["stop", "logs"]) {
        const { status, text: body } = await agent.request({
          port: HTTP_PORT,
          path: `/${path}?id=${encodeURIComponent(id)}`,
          headers,
        });
        assert.equal(status, 400, `${path} of ${id}: ${body}`);
        assert.match(JSON.parse(body).error, /^Cannot accept id/);
      }
    }
    for (const command of [["logs"], ["stop"], ["inspect"], ["exec"]]) {
      const words = command[0] === "exec" ? ["../../etc/shadow", "true"] : ["../../etc/shadow"];
      await assert.rejects(agent.ok(...command, ...words), /ended with (2|125): /);
    }
  });
}
