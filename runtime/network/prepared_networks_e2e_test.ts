import assert from "node:assert/strict";
import { until } from "../../tests/support/until.ts";
import { isPreparedId, MAX_PREPARED } from "./prepared_networks.ts";
import { NetworkRecords } from "./records.ts";
import { assertCutOff, assertReaches, NOTHING, OUTSIDE, serve, Site } from "./testing.ts";

/** Waits until networks are ready for the next containers; returns their addresses. */
async function prepared(site: Site): Promise<string[]> {
  return await until("the networks are prepared", async () => {
    const dir = `${site.dir}/network/records`;
    const names = [...Deno.readDirSync(dir)].map(({ name }) => name).filter((name) =>
      /^ready--\w+\.json$/.test(name)
    );
    const records = await Promise.all(
      names.map(async (name) => JSON.parse(await Deno.readTextFile(`${dir}/${name}`))),
    );
    if (names.length < MAX_PREPARED || records.some(({ complete }) => !complete)) return undefined;
    return records.map(({ result }) => result.ips[0].address.split("/")[0]);
  });
}

Deno.test("a container takes a prepared network, isolated by its own rules", async () => {
  await using site = await Site.create();
  const networks = site.networks();
  await networks.host.ensureHost();
  {
    await using _prepared = networks.attachments.prepare({ hasUserNamespace: true });
    const first = await networks.attachments.attach(site.id("first"));
    assert.equal(first.firstHostId, undefined);
    const addresses = await prepared(site);
    const options = { hasUserNamespace: true };
    const a = await networks.attachments.attach(site.id("a"), options);
    const limited = await networks.attachments.attach(site.id("b"), { ...options, rules: { egress: [] } });
    const special = await networks.attachments.attach(site.id("c"), { ...options, connectionsLimit: 50 });
    assert(addresses.includes(a.address) && addresses.includes(limited.address));
    assert(!addresses.includes(special.address), "it needs other rules than the prepared ones");
    assert.equal(a.netnsPath, `/run/netns/hc-${site.id("a")}`);
    assert.notEqual(a.firstHostId, limited.firstHostId);
    await using _outside = await serve(site.outside.netnsPath);
    await assertReaches(a.netnsPath, { host: OUTSIDE });
    await assertCutOff(limited.netnsPath, { host: OUTSIDE });
    assert.equal((await prepared(site)).length, MAX_PREPARED, "replaced");
    await networks.attachments.check(site.id("a"));
    assert.deepEqual(await site.networks().attachments.get(site.id("a")), a, "the next agent finds it");

    // The check has listed the records, and reads them only after the container has had the time to take one.
    const { read } = NetworkRecords.prototype;
    let taking: Promise<unknown> | undefined;
    using stack = new DisposableStack();
    stack.defer(() => NetworkRecords.prototype.read = read);
    NetworkRecords.prototype.read = async function (id) {
      if (isPreparedId(id)) {
        taking ??= networks.attachments.attach(site.id("d"), options);
        await Promise.race([taking, site.host.run("nft", "list", "ruleset")]);
      }
      return await read.call(this, id);
    };
    assert.equal(await networks.host.ensureHost(), false, "a network that changes hands is not damaged");
    await taking;
  }
  for (const name of ["first", "a", "b", "c", "d"]) await networks.attachments.detach(site.id(name));
  assert.deepEqual(await site.traces(), NOTHING);
});

Deno.test("prepared networks of a killed agent are removed, unless containers took them", async () => {
  await using site = await Site.create();
  const killed = site.networks();
  await killed.host.ensureHost();
  await using _pool = killed.attachments.prepare({ hasUserNamespace: false });
  await killed.attachments.attach(site.id("first"));
  await prepared(site);
  const taken = await killed.attachments.attach(site.id("taken"));
  await prepared(site);
  const next = site.networks();
  await next.host.ensureHost();
  const live = new Set([site.id("first"), site.id("taken")]);
  await next.attachments.collectGarbage(() => Promise.resolve(live));
  const traces = await site.traces();
  assert.deepEqual([traces.netns, traces.veths, traces.elements], [2, 2, 6]);
  await using _container = await serve(taken.netnsPath);
  await assertReaches(site.host.netnsPath, { host: taken.address });
  await next.attachments.collectGarbage(() => Promise.resolve(new Set()));
  assert.deepEqual(await site.traces(), NOTHING);
});

Deno.test("prepared networks give up their addresses when the subnet is full", async () => {
  await using site = await Site.create();
  const networks = site.networks({ subnet: "192.168.127.0/28" });
  await networks.host.ensureHost();
  await using _prepared = networks.attachments.prepare({ hasUserNamespace: true });
  await networks.attachments.attach(site.id("first"));
  await prepared(site);
  const others = Array.from({ length: 12 }, (_, index) => networks.attachments.attach(site.id(`n${index}`)));
  assert.equal(new Set((await Promise.all(others)).map(({ address }) => address)).size, 12);
});
