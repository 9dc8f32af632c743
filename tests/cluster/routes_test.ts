import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { HttpError } from "../../agent/proxy/http_error.ts";
import { parseAuthority } from "../../agent/proxy/routing/authority.ts";
import { Balancer } from "../../agent/proxy/routing/balancer.ts";
import { RouteTable, workloadOf } from "../../agent/proxy/routing/route_table.ts";
import { admit } from "../../agent/proxy/rules/admission.ts";
import { PasswordChecks } from "../../agent/proxy/rules/password_checks.ts";
import type { ListenOptions, RouteChanges } from "../../agent/proxy/types.ts";
import { memoryIdentity } from "../../agent/trust/beacon/testing.ts";
import { FakeProxy } from "../../agent/workloads/testing.ts";
import { ApplicationSchema, AppService, type RolloutEvent } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { MemoryEngine, withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { clientOf, startNodes, untilRecordsAgree } from "./nodes.ts";

const OFFICE = "198.51.100.7", STRANGER = "203.0.113.9";

/** A proxy with a real route table but no ports. After each change, a stranger asks for the protected paths. */
class ProbedProxy extends FakeProxy {
  readonly #table = new RouteTable([], { balancer: new Balancer({ now: () => 0, random: () => 0 }) });
  readonly protectedUrls = ["a.test/admin", "shop--admin/admin", "shop/admin"];
  readonly leaks: string[] = [];

  override async update(changes: RouteChanges, { isInternal }: ListenOptions = {}) {
    this.#table.update(changes);
    const failures = await super.update(changes);
    for (
      const url of isInternal ? [] : [...this.protectedUrls, ...this.routes.map(({ id }) => `${id}/admin`)]
    ) {
      const answer = await this.ask(url, STRANGER);
      if (typeof answer === "string") this.leaks.push(`${url} led to ${answer}`);
    }
    return failures;
  }

  /** Returns the service that gets a request, or the status of the proxy's own response. */
  async ask(url: string, address: string): Promise<string | number> {
    // `URL` would take a workload's id that has only digits for an IP address.
    const [host, ...path] = url.split("/"), target = `/${path.join("/")}`, authority = parseAuthority(host);
    const request = {
      hostPort: 80,
      authority,
      host,
      target,
      method: "GET",
      scheme: "http",
      header: () => "",
    } as const;
    const context = { routes: this.#table, passwords: new PasswordChecks(() => assert.fail()) };
    try {
      const direct = this.#table.lookup(80, authority);
      return workloadOf(
        direct ?? (await admit({ ...request, clients: [{ address, subnets: [] }] }, context)).route,
      );
    } catch (error) {
      if (error instanceof HttpError) return error.status;
      throw error;
    }
  }
}

function service(name: string, route: { path: string; allow?: string[] }, changes = {}) {
  const routing = { port: 80, routes: [{ domain: "a.test", ...route }] };
  const health = { test: ["CMD", "true"] };
  const template = { imageRef: "web:1", memory: 64, node: "n1", restart: "always", health, routing };
  return { name, template: { ...template, ...changes } };
}

async function problemOf(events: AsyncIterable<RolloutEvent>): Promise<string> {
  return (await Array.fromAsync(events)).map(({ event }) =>
    event.case === "outcome" ? event.value.problem : ""
  ).join("");
}

Deno.test("rule 7d: a protected path never leads to the open service", async (test) => {
  await using stack = new AsyncDisposableStack();
  const dataDir = await Deno.makeTempDir({ prefix: "hc-routes-" });
  stack.defer(() => Deno.remove(dataDir, { recursive: true }));
  const parts = { identity: memoryIdentity(), engine: new MemoryEngine(), proxy: new ProbedProxy() };
  const start = (...names: string[]) =>
    startNodes(names, (name) => name === "n1" ? { config: { dataDir }, parts } : {});
  const { nodes, nodes: [n1, n2] } = stack.use(await start("n1", "n2"));
  for (const engine of [parts.engine, n2.engine]) engine.onExec = withoutShell();
  const apps = clientOf(n1, AppService), application = "shop";
  const deploy = (name: string, ...services: object[]) =>
    problemOf(apps.deploy({ application: create(ApplicationSchema, { name, services }) }));
  const shop = (changes = {}, allow = [OFFICE]) =>
    deploy("shop", service("web", { path: "/" }), {
      ...service("admin", { path: "/admin", allow }, { node: "n2", ...changes }),
      dependsOn: [{ service: "web", condition: "healthy" }],
    });
  const officeGets = async (expected: string | number, url = "a.test/admin") => {
    const { proxy } = parts;
    await until(`${url} leads to ${expected}`, async () => await proxy.ask(url, OFFICE) === expected);
    assert.deepEqual(
      [await proxy.ask(url, STRANGER), await proxy.ask("a.test", STRANGER), proxy.leaks],
      [403, "shop/web", []],
    );
  };

  await test.step("in the first deploy, where the open service starts first", async () => {
    assert.equal(await shop(), "");
    await officeGets("shop/admin");
  });
  await test.step("at zero replicas, when no other application gets the path either", async () => {
    assert.equal(await problemOf(apps.scale({ application, replicas: { admin: 0 } })), "");
    await officeGets(503);
    await assert.rejects(deploy("blog", service("web", { path: "/admin" })), /belongs to application "shop"/);
  });
  await test.step("in a rollback", async () => {
    assert.equal(await problemOf(apps.rollback({ application })), "");
    await officeGets("shop/admin");
  });
  await test.step("while the service is stopped", async () => {
    await problemOf(apps.stop({ application, services: ["admin"] }));
    await officeGets(503);
    await problemOf(apps.start({ application }));
    await officeGets("shop/admin");
  });
  await test.step("after a crash", async () => {
    const [{ id }] = await n2.engine.list();
    await n2.engine.exit(id, 1);
    await until("it runs again", async () => (await n2.engine.list())[0]?.status === "running");
    await officeGets("shop/admin");
  });
  await test.step("while a container of `run` is there, which gets no name", async () => {
    const { id } = await apps.run({
      application: create(ApplicationSchema, {
        name: application,
        services: [service("admin", { path: "/admin", allow: [OFFICE] })],
      }),
    });
    assert.equal(await parts.proxy.ask(`${id}/admin`, STRANGER), 404);
    await officeGets("shop/admin");
  });
  await test.step("after a failed deploy that would have removed the protection", async () => {
    n2.engine.images = new Set(["web:1"]);
    assert.match(await shop({ imageRef: "web:2" }, []), /not found/);
    await officeGets("shop/admin");
  });
  await test.step("if its application has no replicas at all", async () => {
    assert.equal(
      await deploy("desk", { ...service("web", { path: "/desk", allow: [OFFICE] }), isDisabled: true }),
      "",
    );
    await officeGets(503, "a.test/desk");
  });
  await test.step("after a failed first deploy, until its application is removed", async () => {
    const web = service("web", { path: "/wiki", allow: [OFFICE] }, { node: "n2", imageRef: "web:2" });
    assert.match(await deploy("wiki", web), /not found/);
    await officeGets(503, "a.test/wiki");
    assert.equal(await problemOf(apps.remove({ application: "wiki" })), "");
    await until(
      "the path is free",
      async () => await parts.proxy.ask("a.test/wiki", STRANGER) === "shop/web",
    );
  });
  await test.step("without the service's node", async () => {
    await untilRecordsAgree(nodes);
    await n2[Symbol.asyncDispose]();
    await officeGets(503);
  });
  await test.step("after a restart of the agent", async () => {
    await n1[Symbol.asyncDispose]();
    parts.proxy = new ProbedProxy();
    parts.proxy.protectedUrls.push("a.test/desk");
    stack.use(await start("n1"));
    await until(
      "the open service serves",
      async () => await parts.proxy.ask("a.test", STRANGER) === "shop/web",
    );
    for (const url of ["a.test/admin", "a.test/desk"]) await officeGets(503, url);
  });
});

Deno.test("a deploy that changes a protection names the nodes that lack it", async () => {
  const proxies = { n1: new FakeProxy(), n2: new FakeProxy(), n3: new FakeProxy() };
  await using cluster = await startNodes(
    Object.keys(proxies),
    (name) => ({ parts: { proxy: proxies[name as "n1"] } }),
  );
  const [n1, , n3] = cluster.nodes;
  n1.engine.onExec = withoutShell();
  const warningsOf = async (allow: string[], changes = {}) => {
    const application = create(ApplicationSchema, {
      name: "shop",
      services: [service("web", { path: "/", allow }, changes)],
    });
    const { event } = (await Array.fromAsync(clientOf(n1, AppService).deploy({ application }))).at(-1)!;
    assert.ok(event.case === "outcome" && event.value.problem === "");
    return event.value.warnings.join();
  };
  const versions = (
    ...nodes: FakeProxy[]
  ) => [...new Set(nodes.flatMap(({ routes }) => routes.map(({ protections }) => protections)))];
  assert.equal(await warningsOf([]), "");
  assert.deepEqual(versions(proxies.n1), [undefined]);
  assert.equal(await warningsOf([OFFICE, STRANGER]), "");
  const first = versions(...Object.values(proxies)).join();
  assert.match(first, /^[0-9a-f]{16}$/);
  await n3[Symbol.asyncDispose]();
  assert.match(await warningsOf([OFFICE]), /allow lists of the routes have not reached n3\./);
  assert.ok(!versions(proxies.n1, proxies.n2).includes(first));
  assert.equal(await warningsOf([OFFICE], { memory: 128 }), "");
});
