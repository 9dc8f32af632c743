/** `make test-long NAME=traefik`: one Compose file runs on Docker behind Traefik, and on two nodes. Both get the same requests. */
import assert from "node:assert/strict";
import { basic } from "../../../agent/proxy/testing/users.ts";
import { LiveCluster } from "../../e2e/support/live_cluster.ts";
import { TestDocker } from "../../support/docker.ts";
import type { TestHost } from "../../support/host.ts";
import { TestLan } from "../../support/lan.ts";
import { composeFile, echoImage, IMAGE } from "./project.ts";

/** Indexes of the hosts that follow the two nodes. */
const TRAEFIK = 2, CLIENT = 3;
const PROTOCOLS = ["--http1.1", "--http2-prior-knowledge"];
const PREFLIGHT = ["-XOPTIONS", "-HAccess-Control-Request-Method: PUT"], FRIEND = "-HOrigin: https://b.test";
/** Deno's HTTP/2 server takes heads of up to 16 KiB. */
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

/** Fields that differ between any two responses, or that only one of the proxies adds to requests. */
const INCIDENTAL = /^(date|content-length|x-replica|forwarded|x-forwarded-server|accept-encoding):/;
/** Fields that describe the pages of the proxies themselves. */
const OF_OWN_PAGE = /^(content-type|cache-control|www-authenticate|x-content-type-options):/;

Deno.test("labels have the same effect as with Traefik", async (test) => {
  await using cluster = await LiveCluster.start(2, { spareHosts: 2 });
  const { lan: { hosts }, agents: [n1, n2] } = cluster, file = `${n2.dir}/compose.yaml`;
  await using docker = await TestDocker.start(hosts[TRAEFIK]);
  await Deno.writeTextFile(file, composeFile());
  await Promise.all([docker.load(echoImage(), IMAGE), n2.load(echoImage(), IMAGE)]);
  await docker.ok("compose", "--file", file, "up", "--detach");
  await using _traefik = await startTraefik(docker);
  const { code, out, err } = await n1.cli(["deploy", "--verbose", "-f", file]);
  assert.equal(code, 0, err);
  assert.doesNotMatch(out + err, /label has no effect|labels have no effect|not served/);
  const ask = (proxy: number, ...request: string[]) => curl(hosts[CLIENT], TestLan.address(proxy), request);
  const untilServed = async (proxy: number) => {
    for (const url of ["bare.test/", "front.test/", "front.test/api", "cart.test/"]) {
      await cluster.until(
        `host ${proxy} serves ${url}`,
        async () => effectOf(await ask(proxy, url)).status === 200,
      );
    }
  };
  for (const proxy of [0, 1, TRAEFIK]) await untilServed(proxy);

  for (const [status, ...request] of REQUESTS) {
    await test.step(request.join(" ").slice(0, 100), async () => {
      for (const protocol of PROTOCOLS) {
        const expected = effectOf(await ask(TRAEFIK, ...request, protocol));
        assert.equal(expected.status, status);
        for (const node of [0, 1]) {
          const actual = effectOf(await ask(node, ...request, protocol));
          assert.deepEqual({ node, protocol, ...actual }, { node, protocol, ...expected });
        }
      }
    });
  }

  await test.step("a cookie keeps a client at either replica", async () => {
    const field = (text: string, name: string) => new RegExp(`^${name}: ([^;\r]*)`, "im").exec(text)?.[1];
    for (const proxy of [0, 1, TRAEFIK]) {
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

  await test.step("the image's port outlasts a restart of the agent and of the services", async () => {
    await n2.end("SIGTERM");
    await n2.run();
    await cluster.isWhole();
    await n2.ok("restart", "labels");
    await untilServed(0);
  });
});

/** Starts Traefik on port 80 of Docker's host. Dispose ends it. */
async function startTraefik(docker: TestDocker): Promise<Deno.ChildProcess> {
  const script = new URL("../../../tools/traefik.sh", import.meta.url).pathname;
  const { success, stdout } = await new Deno.Command(script, { stderr: "inherit" }).output();
  assert(success, "Cannot get Traefik");
  return docker.host.spawn(new TextDecoder().decode(stdout).trim(), [
    "--entrypoints.web.address=:80",
    `--providers.docker.endpoint=${docker.cliEnv.DOCKER_HOST}`,
    "--global.checknewversion=false",
  ], { stdin: "null" });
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
    response: linesOf(head.replace(/.*/, "")).filter((line) => isForwarded || !OF_OWN_PAGE.test(line)),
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
