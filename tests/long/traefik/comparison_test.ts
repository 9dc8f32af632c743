/** `make test-long NAME=traefik`: one Compose file runs behind Traefik in Docker, and behind Traefik on two nodes. Both get the same requests. */
import assert from "node:assert/strict";
import { basic } from "../../../agent/proxy/testing/users.ts";
import { LiveCluster } from "../../e2e/support/live_cluster.ts";
import { TestDocker } from "../../support/docker.ts";
import type { TestHost } from "../../support/host.ts";
import { TestLan } from "../../support/lan.ts";
import { composeFile, echoImage, IMAGE, TRAEFIK_FLAGS } from "./project.ts";
import { traefikImage, traefikProgram, VERSIONS } from "./traefik.ts";

/** Indexes of the hosts: the node that runs Traefik, Docker's host, and the client. */
const CLUSTER = 0, DOCKER = 2, CLIENT = 3;
const PROTOCOLS = ["--http1.1", "--http2-prior-knowledge"];
const PREFLIGHT = ["-XOPTIONS", "-HAccess-Control-Request-Method: PUT"], FRIEND = "-HOrigin: https://b.test";
const LONG = `/login?state=${"0".repeat(15_000)}`;

/** Expected status, URL without its scheme, and arguments of curl. */
const REQUESTS: [number, string, ...string[]][] = [
  [200, "bare.test/a?b=%2f"],
  [200, "bare.test/", "-HX-Real-IP: 192.0.2.1", "-HX-Forwarded-For: 192.0.2.1", "-HX-Forwarded-Proto: https"],
  [200, "bare.test/", FRIEND, ...PREFLIGHT],
  [200, "front.test/"],
  [200, "front.test/api/v1"],
  [200, "front.test/API"],
  [404, "front.test/metrics"],
  [200, "front.test/metrics/help"],
  [404, "front.test/private/a"],
  [401, "desk.test/", FRIEND],
  [200, "desk.test/", FRIEND, ...PREFLIGHT],
  [200, "desk.test/", `-HAuthorization: ${basic("ann:sesame")}`],
  [200, "desk.test/hook"],
  [200, "shop.test/"],
  [200, `shop.test${LONG}`],
  [302, "www.shop.test/a?b"],
  [307, "www.shop.test/a", "-XDELETE"],
  [302, `www.shop.test${LONG}`],
  [200, "fields.test/", "-HX-User: ann", "-HX-Order: client"],
  [200, "cors.test/"],
  [200, "cors.test/", FRIEND],
  [200, "cors.test/", FRIEND, "-XOPTIONS"],
  [200, "cors.test/", FRIEND, ...PREFLIGHT],
  [200, "cors.test/", "-HOrigin: https://x.c.test"],
  [200, "cors.test/", "-HOrigin: https://other.test"],
  [200, "cors.test/", "-HOrigin: https://other.test", ...PREFLIGHT],
  [200, "any.test/"],
  [200, "any.test/", FRIEND, ...PREFLIGHT],
  [200, "cart.test/"],
  [200, "cart.test/", "-HCookie: cart=unknown"],
];

/** Fields that differ between any two responses, or that name a container. */
const INCIDENTAL = /^(date|content-length|x-replica|x-forwarded-server):/;

for (const version of VERSIONS) {
  Deno.test(`Traefik ${version} responds in the cluster as it does in Docker`, (test) =>
    compare(test, version));
}

async function compare(test: Deno.TestContext, version: string): Promise<void> {
  await using cluster = await LiveCluster.start(2, { spareHosts: 2 });
  const { lan: { hosts }, agents: [n1, n2] } = cluster, file = `${n2.dir}/compose.yaml`;
  await using docker = await TestDocker.start(hosts[DOCKER]);
  await Deno.writeTextFile(file, composeFile());
  await Promise.all([docker.load(echoImage(), IMAGE), n2.load(echoImage(), IMAGE)]);
  await n1.load(await traefikImage(version), "test/traefik:1");
  await docker.ok("compose", "--file", file, "up", "--detach");
  await using _traefik = await startTraefik(docker, version);
  const { code, err } = await n1.cli(["deploy", "--yes", "-f", file, "--profile", "proxy"]);
  assert.equal(code, 0, err + await cluster.logs());
  const ask = (proxy: number, ...request: string[]) => curl(hosts[CLIENT], TestLan.address(proxy), request);
  const untilServed = async (proxy: number) => {
    for (const url of ["bare.test/", "front.test/", "front.test/api", "cart.test/"]) {
      await cluster.until(
        `host ${proxy} serves ${url}`,
        async () => effectOf(await ask(proxy, url)).status === 200,
      );
    }
  };
  for (const proxy of [CLUSTER, DOCKER]) await untilServed(proxy);

  for (const [status, ...request] of REQUESTS) {
    await test.step(request.join(" ").slice(0, 100), async () => {
      for (const protocol of PROTOCOLS) {
        const expected = effectOf(await ask(DOCKER, ...request, protocol));
        assert.equal(expected.status, status);
        const actual = effectOf(await ask(CLUSTER, ...request, protocol));
        assert.deepEqual({ protocol, ...actual }, { protocol, ...expected });
      }
    });
  }

  await test.step("a cookie keeps a client at either replica", async () => {
    const field = (text: string, name: string) => new RegExp(`^${name}: ([^;\r]*)`, "im").exec(text)?.[1];
    for (const proxy of [CLUSTER, DOCKER]) {
      const cookies = new Map<string | undefined, string | undefined>();
      await cluster.until("both replicas have answered", async () => {
        const text = await ask(proxy, "cart.test/");
        return cookies.set(field(text, "x-replica"), field(text, "set-cookie")).size === 2;
      });
      for (const [replica, cookie] of cookies) {
        for (let i = 0; i < 10; i++) {
          const text = await ask(proxy, "cart.test/", `-HCookie: a=b; ${cookie}`, PROTOCOLS[i % 2]);
          assert.deepEqual([field(text, "x-replica"), field(text, "set-cookie")], [replica, undefined]);
        }
      }
    }
  });

  await test.step("the image's port outlasts a restart of the agents and of the services", async () => {
    for (const agent of [n2, n1]) {
      await agent.end("SIGTERM");
      await agent.run();
      await cluster.isWhole();
    }
    await n2.ok("restart", "labels");
    await untilServed(CLUSTER);
  });
}

/** Starts Traefik on port 80 of Docker's host. Dispose ends it. */
async function startTraefik(docker: TestDocker, version: string): Promise<Deno.ChildProcess> {
  const flags = [...TRAEFIK_FLAGS, `--providers.docker.endpoint=${docker.cliEnv.DOCKER_HOST}`];
  return docker.host.spawn(await traefikProgram(version), flags, { stdin: "null" });
}

/** Returns a response with its head; empty if there is none. */
async function curl(client: TestHost, address: string, [url, ...args]: string[]): Promise<string> {
  const flags = ["-si", "--noproxy", "*", "--connect-to", `::${address}:`];
  return (await client.run("curl", ...flags, ...args, `http://${url}`)).stdout;
}

/** Returns what the client has got and, if the request has reached one, the service. */
function effectOf(text: string): { status: number; response: string[]; request: string[] } {
  const [head, body = ""] = text.split("\r\n\r\n"), isForwarded = body.startsWith("service:");
  return {
    status: Number(head.split(" ")[1]),
    response: linesOf(head.replace(/.*/, "")),
    request: isForwarded ? linesOf(body) : [],
  };
}

/** Returns sorted lines with names in lower case, one for each item of Vary, and without the values of new cookies. */
function linesOf(text: string): string[] {
  return text.trim().split(/\r?\n/)
    .map((line) =>
      line.replace(/^[\w-]+:/, (name) => name.toLowerCase()).replace(/^(set-cookie: \w+=)\w+/, "$1")
    )
    .flatMap((line) => line.startsWith("vary:") ? line.replaceAll(/, ?/g, ",vary: ").split(",") : line)
    .filter((line) => !INCIDENTAL.test(line)).sort();
}
