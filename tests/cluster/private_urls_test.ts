import assert from "node:assert/strict";
import { AppStore } from "../../agent/apps/store/app_store.ts";
import { parseAuthority } from "../../agent/proxy/routing/authority.ts";
import { Balancer } from "../../agent/proxy/routing/balancer.ts";
import { RouteTable } from "../../agent/proxy/routing/route_table.ts";
import type { RouteChanges } from "../../agent/proxy/types.ts";
import { FakeProxy } from "../../agent/workloads/testing.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { clientOf, startNodes, untilRecordsAgree } from "./nodes.ts";

/** A proxy with a real route table but no ports. */
class TableProxy extends FakeProxy {
  readonly #table = new RouteTable([], { balancer: new Balancer({ now: () => 0, random: () => 0 }) });

  override update(changes: RouteChanges) {
    this.#table.update(changes);
    return super.update(changes);
  }

  /** Returns whom a host name answers on a port, or undefined if it has no route. */
  audience(host: string, port: number): "private" | "public" | undefined {
    const authority = parseAuthority(host);
    this.#table.areUrlsPublic = this.siteSettings.areUrlsPublic;
    if (!this.#table.lookup(port, authority) && !this.#table.rulesOf(port, authority)) return undefined;
    return this.#table.isPrivate(port, authority) ? "private" : "public";
  }
}

Deno.test("a bare port's URL is private on all nodes, and the commands say so", async (t) => {
  const proxies: Record<string, TableProxy> = { n1: new TableProxy(), n2: new TableProxy() };
  await using cluster = await startNodes(["n1", "n2"], (name) => ({ parts: { proxy: proxies[name] } }));
  const { nodes, nodes: [n1] } = cluster;
  for (const { engine } of nodes) engine.onExec = withoutShell();
  const apps = clientOf(n1, AppService);
  const bare = { ports: { 80: 3000, 443: 3000 } };
  const deploy = async (name: string, changes: object) => {
    const template = { imageRef: "web:1", memory: 64, health: { test: ["CMD", "true"] }, ...changes };
    await Array.fromAsync(apps.deploy({ application: { name, services: [{ name: "web", template }] } }));
    await untilRecordsAgree(nodes);
    return (await apps.list({ application: name })).applications[0].services[0].workloadIds[0];
  };
  const expect = (audience: string, hosts: string[], ports = [80, 443]) =>
    until(
      `${hosts} are ${audience}`,
      () =>
        Object.values(proxies).every((proxy) =>
          hosts.every((host) => ports.every((port) => proxy.audience(host, port) === audience))
        ),
    );
  const run = async (line: string) => {
    const { out, err } = await runCli([
      ...line.split(" "),
      "--api",
      `127.0.0.1:${n1.running.apiAddress.port}`,
    ]);
    return out + err;
  };
  const NOTE = /^Note: Application shop: the URL of web answers only .* network\. .*cluster-base-url/m;

  await t.step("a domain, an explicit host port and `spawn` are public", async () => {
    await expect("public", ["shop", await deploy("shop", { ...bare, domains: ["shop.test"] })]);
    await deploy("own", { ports: { 81: 3000 }, ownPorts: [81] });
    await expect("public", ["own--web"], [81]);
    await deploy("explicit", { routing: { port: 3000, routes: [{}], hasHostPort: true } });
    await expect("public", ["explicit"]);
    await run("spawn web:1 --name single --ports 80:3000");
    await expect("public", ["single"], [80]);
    assert.doesNotMatch(await run("apps") + await run("ps -A") + await run("check"), /private/);
  });

  await t.step("without a domain, the names of the service and its replica are private", async () => {
    await expect("private", ["shop", "shop--web", await deploy("shop", bare)]);
    assert.match(await run("ps shop"), /http:\/\/\S+ \(private\)$/m);
    assert.match(await run("inspect shop/web"), /URL.*http:\/\/\S+ \(private\)$/m);
    assert.match(await run("check"), NOTE);
    assert.match(await run("check shop"), NOTE);
    await deploy("ruled", { routing: { port: 3000, routes: [{ path: "/a" }] } });
    await expect("private", ["ruled"]);
    assert.match(
      await run("apps"),
      /^ruled .* http:\/\/ruled\S+\/a \(private\)\nshop .* http:\/\/shop\S+ \(private\)$/m,
    );
  });

  await t.step("a rollback asks before it makes the URL public", async () => {
    assert.match(
      await run("rollback shop"),
      /Cannot .* "web", whose URL is private, would be open to the internet/,
    );
  });

  await t.step("a base URL opens no existing URL, not even one that version 0.6.0 has deployed", async () => {
    const { directories } = new AppStore(n1.running.records);
    await directories.put("ruled", { ...directories.get("ruled"), privateUrls: [] });
    await deploy("down", bare);
    await run("remove down");
    await run("settings set cluster-base-url apps.test");
    assert(Object.values(proxies).every(({ siteSettings }) => siteSettings.areUrlsPublic));
    await expect("private", ["shop", "shop--web", "ruled", await deploy("shop", { ...bare, env: ["A=1"] })]);
    await expect("private", ["down", await deploy("down", bare)]);
    assert.match(await run("ps shop"), /http:\/\/\S+ \(private\)$/m);
    assert.match(await run("check shop"), NOTE);
  });

  await t.step("a new service's URL is public, and so is one that a deployment declares public", async () => {
    await expect("public", ["blog", await deploy("blog", bare)]);
    const publicPorts = ["80", "443"];
    await expect("public", ["shop", await deploy("shop", { ...bare, env: ["A=1"], publicPorts })]);
    await deploy("ruled", { routing: { port: 3000, routes: [{ path: "/a" }] }, publicPorts });
    await expect("public", ["ruled"]);
    await run("remove down");
    assert.doesNotMatch(await run("ps -A"), /private/);
    assert.doesNotMatch(await run("apps") + await run("check") + await run("rollback shop"), /private/);
  });
});
