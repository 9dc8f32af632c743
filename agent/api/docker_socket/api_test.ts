import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { create } from "@bufbuild/protobuf";
import {
  type WorkloadState,
  WorkloadStateSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { AppRevisionSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { Channel } from "../../../runtime/lib/channel.ts";
import { Changes } from "../../../runtime/lib/changes.ts";
import { fake } from "../../../tests/support/fake.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import type { Availability } from "../../cluster/core/routing/temporary_unavailability.ts";
import { Directory } from "../../network/discovery/directory.ts";
import { withRoutingVariables } from "../../spec/docker/routing_variables.ts";
import { dockerApi, type DockerApiOptions, requestListener } from "./api.ts";
import { Containers, type ContainersOptions } from "./containers.ts";
import { ContainerWatch, LIST_INTERVAL_MS, MAX_EVENTS } from "./events.ts";
import { containerFilters, parseFilters } from "./filters.ts";
import { DRAIN_MS } from "./response_stream.ts";
import { logFrames } from "./streams.ts";

function revision(color: string, { isListed = true, replicaIds = ["a"] } = {}) {
  const template = { labels: { color }, env: ["PASSWORD=hunter2"], args: ["hunter2"], networks: ["my-net"] };
  const privateLabels = {
    users: "hash",
    "hypercore.docker.network.my-net": "My.Net",
    "hypercore.docker.expose": "9",
  };
  return create(AppRevisionSchema, {
    services: [{ replicaIds, service: { name: "web", isListed, privateLabels, template } }],
  });
}

/** The application "shop" with the service "web", as one client of the socket sees it. */
class Shop {
  serving = revision("red");
  desired = this.serving;
  status?: WorkloadState["status"] = "running";
  availability: Availability = "serving";
  isGranted = true;
  writes = 0;
  lists = 0;
  readonly cluster = new Changes();
  readonly log = new Channel<string>("log");
  changed = (_name: string) => {};
  readonly #containers = new Containers({
    core: { list: () => this.#instances(), availabilityOf: () => this.availability },
    labels: { open: (state) => state, variablesOf: () => ({}) },
    apps: fake<ContainersOptions["apps"]>({
      names: new Set(["shop"]),
      rollout: () => undefined,
      revisions: { get: () => this.serving },
      desiredReleases: () => this.desired.services,
      watch: (changed) => this.changed = changed,
    }),
    discovery: { directory: new Directory() },
  });
  readonly list = () => this.#containers.list({ networks: [] });
  readonly watch = new ContainerWatch(() => {
    this.lists++;
    return this.list();
  }, this.cluster);
  readonly api = dockerApi(fake<DockerApiOptions>({
    watch: this.watch,
    node: { id: "1", name: "n1", version: "1", memoryBytes: 1 },
    isGranted: () => this.isGranted,
    onWrite: () => this.writes++,
    readLogs: ({ logName }, { signal }) => this.#lines(logName, signal),
  }));

  deploy(serving: Shop["serving"], desired = serving): void {
    Object.assign(this, { serving, desired });
    this.changed("shop");
    this.cluster.notify();
  }

  async *#lines(name: string, signal: AbortSignal) {
    for await (const line of this.log.read(signal)) {
      yield { case: "lines" as const, value: { name, data: Buffer.from(line) } };
    }
  }

  #instances(): ListedInstance[] {
    if (this.status === undefined) return [];
    const sourceRequest = { replica: { application: "shop", service: "web", slot: 1 } };
    const started = { startedAtMs: 1n, exposedPort: 3000 };
    const workload = create(WorkloadStateSchema, { id: "a", status: this.status, sourceRequest, ...started });
    return [{ nodeId: "1", nodeName: "n1", isSelf: true, isLive: true, workload }];
  }
}

Deno.test("a replica number is running while its container is being replaced", () => {
  const cases: [string | undefined, Availability, string][] = [
    [undefined, "switching", "running"],
    ["backing-off", "switching", "running"],
    ["starting", "serving", "running"],
    ["starting", "down", "created"],
    ["backing-off", "down", "restarting"],
    ["stopped", "down", "exited"],
    ["failed", "serving", "exited"],
  ];
  for (const [status, availability, state] of cases) {
    assert.equal(Object.assign(new Shop(), { status, availability }).list()[0].state, state, `${status}`);
  }
});

Deno.test("all replicas have the labels of the serving revision", () => {
  const shop = new Shop();
  shop.deploy(revision("red", { replicaIds: ["a", "b"] }), revision("blue", { replicaIds: ["c", "d"] }));
  assert.deepEqual(shop.list().map(({ labels }) => labels.color), ["red", "red"]);
});

Deno.test("the ports come from expose and from the image, also while the container is being replaced", () => {
  const shop = new Shop();
  assert.deepEqual(shop.list()[0].exposedPorts, [9, 3000]);
  shop.status = undefined;
  assert.deepEqual(shop.list()[0].exposedPorts, [9, 3000]);
});

Deno.test("a service that must not be listed has no entry, logs or statistics", async () => {
  const shop = new Shop();
  shop.deploy(revision("red", { isListed: false }));
  assert.deepEqual(await (await shop.api.request("/containers/json?all=1")).json(), []);
  for (const part of ["json", "logs", "stats"]) {
    assert.equal((await shop.api.request(`/containers/shop-web-1/${part}`)).status, 404);
  }
});

Deno.test("logs leave out the lines of a service that is named like a replica", async () => {
  const { watch } = new Shop();
  const api = dockerApi(fake<DockerApiOptions>({
    watch,
    node: { id: "1", name: "n1", version: "1", memoryBytes: 1 },
    isGranted: () => true,
    async *readLogs() {
      for (const name of ["shop/web.1.1", "shop/web.1"]) {
        yield { case: "lines" as const, value: { name, data: new TextEncoder().encode(name) } };
      }
    },
  }));
  const response = await api.request("/containers/shop-web-1/logs?stdout=1");
  assert.equal((await response.text()).slice(8), "shop/web.1");
});

Deno.test("inspect has private labels and Docker's names, but no variables", async () => {
  const text = await (await new Shop().api.request("/v1.24/containers/shop-web-1/json")).text();
  assert.doesNotMatch(text, /hunter2|hypercore\.docker/);
  const { Config, NetworkSettings } = JSON.parse(text);
  assert.deepEqual([Config.Labels.users, Object.keys(NetworkSettings.Networks)], ["hash", ["My.Net"]]);
});

/** Returns a revision with these variables, as a deployment stores it. */
function siteWith(env: string[]) {
  const site = revision("red");
  const [release] = site.services;
  release.service.template.env = env;
  release.service = withRoutingVariables(release.service);
  return site;
}

Deno.test("inspect has the variables by which nginx-proxy routes, and no others", async () => {
  const inspect = async (site: Shop["serving"]) => {
    const shop = new Shop();
    shop.deploy(site);
    const text = await (await shop.api.request("/containers/shop-web-1/json")).text();
    assert.doesNotMatch(text, /hunter2|hypercore\.docker/);
    return JSON.parse(text).Config.Env;
  };
  const routing = [
    "VIRTUAL_HOST=a.test",
    "LETSENCRYPT_HOST=a.test",
    "NETWORK_ACCESS=internal",
    "HSTS=max-age=1",
  ];
  const secret = [
    "PASSWORD",
    "VIRTUAL_HOST_KEY",
    "ACME_EAB_HMAC_KEY",
    "ACMESH_DNS_API_CONFIG",
    "ACME_PRE_HOOK",
  ]
    .map((name) => `${name}=hunter2`);
  assert.deepEqual(await inspect(siteWith(["VIRTUAL_HOST=hunter2", ...secret, ...routing])), routing);
  assert.deepEqual(await inspect(siteWith(["CERT_NAME=hunter2", "VIRTUAL_HOST="])), []);
  // Release 0.5.0 lets a scoped token change the variables of a listed service.
  const changed = siteWith(routing);
  changed.services[0].service.template.env = ["VIRTUAL_HOST=hunter2"];
  assert.deepEqual(await inspect(changed), routing);
});

Deno.test("a change of VIRTUAL_HOST is an event at which a proxy reads the container again", async () => {
  using time = new FakeTime();
  const shop = new Shop();
  shop.deploy(siteWith(["VIRTUAL_HOST=a.test"]));
  shop.watch.current();
  shop.deploy(siteWith(["VIRTUAL_HOST=b.test"]));
  await time.tick(LIST_INTERVAL_MS);
  const events = await Array.fromAsync(
    shop.watch.follow({ untilMs: Date.now(), signal: new AbortController().signal }),
  );
  assert.deepEqual(events.map(({ action }) => action), ["start"]);
});

Deno.test("a service in another service's network names that service's container", async () => {
  const shop = new Shop();
  const [{ id }] = shop.list();
  const template = { networkMode: "service:web" };
  const { services } = create(AppRevisionSchema, {
    services: [{ replicaIds: ["b"], service: { name: "guest", isListed: true, template } }],
  });
  shop.serving.services.push(...services);
  shop.deploy(shop.serving);
  const { HostConfig } = await (await shop.api.request("/containers/shop-guest-1/json")).json();
  assert.equal(HostConfig.NetworkMode, `container:${id}`);
});

Deno.test("only allowed reading calls are served, and only with the grant", async () => {
  const shop = new Shop();
  const status = async (path: string, method = "GET") => (await shop.api.request(path, { method })).status;
  for (const part of ["archive?path=/", "export", "attach/ws", "top", "changes"]) {
    assert.equal(await status(`/containers/shop-web-1/${part}`), 403);
  }
  assert.deepEqual([await status("/_ping", "HEAD"), shop.writes], [200, 0]);
  for (const method of ["POST", "PUT", "DELETE"]) assert.equal(await status("/containers/json", method), 403);
  assert.equal(shop.writes, 3);
  shop.isGranted = false;
  assert.equal(await status("/containers/json"), 403);
});

Deno.test("filters need all labels, and invalid or oversized filters are rejected", async () => {
  const { api } = new Shop();
  const count = async (filters: unknown) => {
    const response = await api.request(`/containers/json?filters=${JSON.stringify(filters)}`);
    return response.ok ? (await response.json()).length : response.status;
  };
  assert.equal(await count({ label: { "color=red": true, users: true }, name: ["^/shop-", "x"] }), 1);
  assert.equal(await count({ label: ["color=red", "constructor"] }), 0);
  const names = [["("], ["a{999}"], ["a".repeat(300)], Array(33).fill("a"), ["a".repeat(9000)]];
  for (const filters of [{ constructor: ["a"] }, ...names.map((name) => ({ name }))]) {
    assert.equal(await count(filters), 400);
  }
});

Deno.test("a request is served even if its Host header is not a valid host name", async () => {
  await using server = createServer(requestListener(new Shop().api)).listen(0, "127.0.0.1");
  await once(server, "listening");
  for (const host of ["v1.27", "/var/run/docker.sock"]) {
    const connection = await Deno.connect({
      hostname: "127.0.0.1",
      port: (server.address() as AddressInfo).port,
    });
    await connection.write(Buffer.from(`GET /_ping HTTP/1.1\r\nHost: ${host}\r\nConnection: close\r\n\r\n`));
    assert.match(await new Response(connection.readable).text(), /^HTTP\/1.1 200 /, host);
  }
});

Deno.test("the filter since lists newer containers, and all if the given container is gone", () => {
  const [shop] = new Shop().list();
  const all = new Map(["a", "b", "c"].map((id, index) => {
    const workload = create(WorkloadStateSchema, { createdAtMs: BigInt(index + 1) });
    return [id, { ...shop, id, name: `web-${id}`, workload }];
  }));
  const since = (value: string) => {
    const matches = parseFilters(JSON.stringify({ since: [value] }), containerFilters(all));
    return [...all.values()].filter(matches).map(({ id }) => id).join("");
  };
  assert.deepEqual(["a", "web-b", "c", "gone"].map(since), ["bc", "c", "", "abc"]);
});

Deno.test("each log line is a chunk of its own, also if several were written at once", async () => {
  const events = ReadableStream.from([{
    case: "lines" as const,
    value: { name: "a", data: Buffer.from("a\nbc\n") },
  }]);
  const chunks = await Array.fromAsync(
    logFrames(events, { name: "a", hasTerminal: false, hasTimestamps: false }),
  );
  assert.deepEqual(chunks.map(String), ["\x01\0\0\0\0\0\0\x02a\n", "\x01\0\0\0\0\0\0\x03bc\n"]);
});

Deno.test("a client that lists and then subscribes misses no change of labels", async () => {
  using time = new FakeTime();
  const shop = new Shop();
  shop.watch.current();
  shop.deploy(revision("blue"));
  await time.tick(LIST_INTERVAL_MS);
  const events = await Array.fromAsync(
    shop.watch.follow({ untilMs: Date.now(), signal: new AbortController().signal }),
  );
  assert.deepEqual(events.map(({ action, container }) => `${action} ${container.labels.color}`), [
    "start blue",
  ]);
});

Deno.test("an event stream that falls too far behind is closed", async () => {
  using time = new FakeTime();
  const shop = new Shop();
  const next = shop.watch.follow({ signal: new AbortController().signal }).next();
  shop.deploy(revision("red", { replicaIds: Array.from({ length: MAX_EVENTS }, (_, i) => `${i}`) }));
  await time.tick(LIST_INTERVAL_MS);
  assert.equal((await next).done, true);
});

const FOLLOW = "/containers/shop-web-1/logs?follow=1&stdout=1";

Deno.test("open streams list nothing until the cluster changes, and then only once", async () => {
  using time = new FakeTime();
  const shop = new Shop();
  const texts = [];
  for (const path of [FOLLOW, "/events", "/events"]) texts.push((await shop.api.request(path)).text());
  await time.tick(1_000);
  shop.lists = 0;
  await time.tick(60_000);
  assert.equal(shop.lists, 0);
  shop.deploy(revision("green"));
  shop.deploy(revision("blue"));
  await time.tick(1);
  assert.equal(shop.lists, 1);
  shop.isGranted = false;
  shop.cluster.notify();
  await time.tick(LIST_INTERVAL_MS);
  const [, , events] = await Promise.all(texts);
  assert.equal(JSON.parse(events).Actor.Attributes.color, "blue");
  assert.equal(shop.cluster.listeners, 0);
});

Deno.test("an event stream gets a change that the client's last list has just missed", async () => {
  using time = new FakeTime();
  const shop = new Shop();
  shop.watch.current();
  shop.deploy(revision("blue"));
  const signal = new AbortController().signal;
  const events = Array.fromAsync(shop.watch.follow({ untilMs: Date.now() + 5_000, signal }));
  await time.tick(5_000);
  assert.deepEqual((await events).map(({ action }) => action), ["start"]);
});

Deno.test("the log of an exited container ends only when a slow client has all lines", async () => {
  using time = new FakeTime();
  const shop = new Shop();
  const body = (await shop.api.request(FOLLOW)).body!.values();
  const first = body.next();
  shop.status = "failed";
  shop.cluster.notify();
  await time.tick(DRAIN_MS / 2);
  for (const line of ["a", "b", "c"]) shop.log.push(line);
  await first;
  await time.tick(10 * DRAIN_MS);
  shop.log.push("d");
  const rest = Array.fromAsync(body, (frame) => Buffer.from(frame).subarray(8).toString());
  await time.tick(2 * DRAIN_MS);
  assert.deepEqual(await rest, ["b", "c", "d"]);
});
