import assert from "node:assert/strict";
import { renewalId } from "./acme/renewal_id.ts";
import {
  MAX_ORDERS,
  MINORITY_ORDER_MS,
  MINORITY_RENEWAL_MS,
  MISDATED_RETRY_MS,
  orderRank,
  RECHECK_MS,
  RETRIES,
  TAKEOVER_MS,
} from "./certificate_orders.ts";
import { accountId } from "./certificate_records.ts";
import type { SignedRecord } from "../../cluster/records/core/record.ts";
import { toWire } from "../../cluster/records/wire.ts";
import type { Record } from "../../../proto/gen/hypercore/v1/record_pb.ts";
import { until } from "../../../tests/support/until.ts";
import { Lab } from "./testing/lab.ts";

const DAY_MS = 86_400_000;
const HOUR_MS = 3_600_000;
const MINUTE_MS = 60_000;

Deno.test("a domain gets one certificate, which one node renews after two thirds of its lifetime", async () => {
  const lab = await Lab.start(3);
  await lab.settle(["a.test", "b.test"]);
  assert.deepEqual(lab.authority.issued, { "a.test": 1, "b.test": 1 });
  const serials = new Set(lab.nodes.map((node) => lab.certificate(node).serialNumber));
  assert.equal(serials.size, 1);
  assert.equal(lab.certificate().subjectAltName, "DNS:a.test");

  await lab.after(55 * DAY_MS);
  assert.deepEqual(lab.authority.issued, { "a.test": 1, "b.test": 1 });
  await lab.after(5 * DAY_MS);
  await lab.after(DAY_MS);
  assert.deepEqual(lab.authority.issued, { "a.test": 2, "b.test": 1 }, "no workload has b.test any more");
  assert.ok(lab.nodes.some(({ notes }) => notes.some((note) => /^"a.test" has a certificate/.test(note))));
});

Deno.test("a renewal removes expired certificates of domains without workloads", async () => {
  const lab = await Lab.start(2);
  const names = () => lab.nodes.map(({ records }) => records.certificates().map(({ name }) => name).join());
  await lab.settle(["a.test", "b.test"]);
  for (const left of ["a.test,b.test", "a.test"]) {
    await lab.after(61 * DAY_MS, ["a.test"]);
    await until(() => `${names()}`, () => names().every((each) => each === left));
  }
});

Deno.test("a renewal follows the time that the authority suggests", async () => {
  const lab = await Lab.start(2);
  const startMs = lab.nowMs + 20 * DAY_MS;
  lab.authority.window = { startMs, endMs: startMs + HOUR_MS };
  await lab.settle();
  await lab.after(20 * DAY_MS - MINUTE_MS);
  assert.equal(lab.authority.orders.length, 1);
  await lab.after(2 * HOUR_MS);
  assert.equal(lab.authority.orders.length, 2);
  assert.match(lab.authority.orders[1].replaces ?? "", /^[\w-]+\.[\w-]+$/);
});

Deno.test("a certificate is renewed even if the authority rejects what the order replaces", async () => {
  const lab = await Lab.start(1);
  lab.authority.window = { startMs: lab.nowMs + DAY_MS, endMs: lab.nowMs + DAY_MS };
  await lab.settle();
  const [first] = lab.authority.orders;
  // As after a lost certificate, and then as after a change to another authority.
  lab.authority.orders.push({ ...first, chain: undefined, replaces: renewalId(first.chain!) });
  await lab.after(DAY_MS);
  await lab.after(MINUTE_MS);
  assert.equal(lab.authority.orders.length, 3);
  lab.authority.forget();
  await lab.after(DAY_MS);
  await lab.after(MINUTE_MS);
  assert.deepEqual(lab.authority.issued, { "a.test": 1 });
});

Deno.test("another node continues the order of a failed one", async () => {
  for (const step of ["ordered", "finalized"] as const) {
    const lab = await Lab.start(3);
    let killed: string | undefined;
    lab.authority.onStep = (at, nodeId) => {
      if (at !== step || killed !== undefined) return;
      killed = nodeId;
      lab.nodes.find(({ id }) => id === nodeId)!.kill();
    };
    await lab.settle();
    assert.ok(killed);
    lab.nodes.splice(lab.nodes.findIndex(({ id }) => id === killed), 1);
    for (let i = 0; i < 4; i++) await lab.after(TAKEOVER_MS);
    assert.deepEqual(lab.authority.issued, { "a.test": 1 }, step);
    assert.ok(lab.certificate().checkHost("a.test"));
  }
});

Deno.test("in a partition only the majority orders; a node without one orders later", async () => {
  const lab = await Lab.start(3);
  let isCut = false;
  lab.authority.onStep = (at, nodeId) => {
    if (at !== "ordered" || isCut) return;
    isCut = true;
    // Before the others know the order.
    lab.groups = [[nodeId], lab.nodes.map(({ id }) => id).filter((id) => id !== nodeId)];
  };
  await lab.settle();
  for (let i = 0; i < 4; i++) await lab.after(TAKEOVER_MS);
  assert.deepEqual(lab.authority.issued, { "a.test": 1 });
  const [[alone]] = lab.groups;
  const node = lab.nodes.find(({ id }) => id === alone)!;
  assert.equal(node.records.certificate("a.test"), undefined);
  await lab.after(MINORITY_ORDER_MS);
  assert.ok(lab.certificate(node).checkHost("a.test"));

  const { serialNumber } = lab.certificate(node);
  await lab.after(60 * DAY_MS);
  await lab.after(MINORITY_RENEWAL_MS - MINUTE_MS);
  assert.equal(lab.certificate(node).serialNumber, serialNumber);
  await lab.after(MINUTE_MS);
  assert.notEqual(lab.certificate(node).serialNumber, serialNumber);
});

Deno.test("orders survive rejected nonces, an unreachable authority and a forgotten account", async () => {
  const lab = await Lab.start(2);
  const { authority } = lab;
  authority.isBlocked = true;
  await lab.settle();
  for (let minute = 0; minute < 60; minute++) await lab.after(MINUTE_MS);
  assert.ok(authority.requests < 30, `${authority.requests}`);
  assert.match(
    lab.nodes[0].records.order("a.test")!.problem,
    /cannot reach the authority at authority\.test/,
  );
  authority.isBlocked = false;
  authority.badNonces = 5;
  await lab.after(RETRIES.unreachable.maxMs);
  await lab.after(TAKEOVER_MS);
  assert.deepEqual(authority.issued, { "a.test": 1 });
  assert.equal(lab.nodes[0].records.order("a.test"), undefined);

  authority.forget();
  await lab.after(DAY_MS, ["a.test", "b.test"]);
  await lab.after(TAKEOVER_MS, ["a.test", "b.test"]);
  assert.deepEqual(authority.issued, { "b.test": 1 });
});

Deno.test("the key of the account can be replaced, also if a thief was faster", async () => {
  const lab = await Lab.start(1);
  const [{ records, orders: { accounts } }] = lab.nodes;
  await lab.settle();
  const stolen = records.accounts().get(accounts.id)!;
  assert.deepEqual(await accounts.replaceKey(), { account: stolen.url, refusal: "" });
  await lab.after(DAY_MS, ["a.test", "b.test"]);
  assert.deepEqual(lab.authority.issued, { "a.test": 1, "b.test": 1 });

  await records.putAccount(accounts.id, stolen);
  const { account, refusal } = await accounts.replaceKey();
  assert.ok(account !== stolen.url && refusal !== "", "the authority refuses the old key");
  await lab.after(DAY_MS, ["a.test", "b.test", "c.test"]);
  assert.deepEqual(lab.authority.issued, { "a.test": 1, "b.test": 1, "c.test": 1 });
});

Deno.test("a malformed account is replaced, and does not affect other records", async () => {
  const lab = await Lab.start(1);
  const [{ records }] = lab.nodes;
  await records.putAccount(accountId(lab.authority.directory), { key: new Uint8Array([1]), url: "x" });
  assert.deepEqual([...records.thumbprints()], []);
  await lab.settle();
  assert.deepEqual(lab.authority.issued, { "a.test": 1 });
});

Deno.test("an order is not repeated at once if the disk is full or each certificate is due again", async () => {
  const lab = await Lab.start(1);
  const [{ records }] = lab.nodes;
  lab.authority.window = { startMs: 0, endMs: 0 };
  const { putOrder } = records;
  records.putOrder = () => Promise.reject(new Error("no space left on device"));
  await lab.settle();
  assert.equal(lab.authority.orders.length, 1);
  records.putOrder = putOrder;

  for (const count of [1, 2]) {
    await lab.after(6 * HOUR_MS);
    await lab.after(MINUTE_MS);
    assert.deepEqual(lab.authority.issued, { "a.test": count });
  }
});

Deno.test("a failure that is older than the certificate is forgotten", async () => {
  const lab = await Lab.start(3);
  await lab.settle();
  lab.groups = [["n1"], ["n2", "n3"]];
  await lab.after(60 * DAY_MS);
  await lab.after(TAKEOVER_MS);
  const [one, two] = lab.nodes;
  // The node without the others has failed more often than they have changed the record.
  for (let i = 0; i < 9; i++) {
    await one.records.putOrder("a.test", { problem: "no route to host", failures: i });
  }
  lab.groups = [["n1", "n2", "n3"]];
  await one.store.merge(two.store.list("").map((record) => toWire(record as SignedRecord) as Record));
  await two.store.merge([toWire(one.records.orderRecord("a.test") as SignedRecord) as Record]);
  assert.equal(two.records.order("a.test")?.problem, "no route to host");
  await lab.after(HOUR_MS);
  await until(
    "no order is left",
    () => lab.nodes.every(({ records }) => records.order("a.test") === undefined),
  );
  assert.deepEqual(lab.authority.issued, { "a.test": 2 });
});

Deno.test("rate limits and refusals delay the next order", async () => {
  const lab = await Lab.start(1);
  const { authority } = lab;
  authority.limitSeconds = 7_200;
  await lab.settle(["a.test", "b.test"]);
  const { requests } = authority;
  await lab.after(HOUR_MS);
  assert.equal(authority.requests, requests);
  authority.limitSeconds = undefined;
  authority.readChallenge = () => "<html>";
  await lab.after(HOUR_MS);
  assert.equal(lab.nodes[0].records.order("a.test")!.problem, "no response for a.test");
  for (let minute = 0; minute < 59; minute++) await lab.after(MINUTE_MS);
  assert.equal(authority.orders.length, 4, "at most five failures per hour");
  authority.readChallenge = undefined;
  await lab.after(RETRIES.refused.maxMs);
  assert.deepEqual(authority.issued, { "a.test": 1 });

  authority.limitSeconds = 1e20;
  await lab.settle(["c.test"]);
  assert.equal(lab.nodes[0].records.order("c.test")!.nextAttemptMs, BigInt(lab.nowMs + 7 * DAY_MS));
});

Deno.test("an order that failed while the clock was ahead blocks no renewal", async () => {
  const lab = await Lab.start(1);
  const [{ records }] = lab.nodes;
  await lab.settle();
  lab.authority.limitSeconds = 60;
  await lab.after(1_825 * DAY_MS);
  assert.ok(records.order("a.test")!.nextAttemptMs > lab.nowMs);
  lab.authority.limitSeconds = undefined;
  await lab.after((61 - 1_825) * DAY_MS);
  assert.deepEqual(lab.authority.issued, { "a.test": 1 }, "this clock could be the wrong one");
  await lab.after(MISDATED_RETRY_MS);
  assert.deepEqual(lab.authority.issued, { "a.test": 2 });
});

Deno.test("a domain that leads elsewhere gets no order, but a note on what to change", async () => {
  const lab = await Lab.start(1);
  const [{ notes, records }] = lab.nodes;
  lab.response = "HTTP/1.1 404 Not Found\r\n\r\n";
  await lab.settle();
  assert.match(
    notes[0],
    /a\.test points to 192\.0\.2\.1, which is not this cluster: remove the A record, or change it/,
  );
  lab.addresses = [];
  await lab.after(RETRIES.dns.maxMs);
  assert.match(
    notes[1],
    /a\.test has no address: create an A record with the public address of a node \(n1: 192/,
  );
  await lab.after(RETRIES.dns.maxMs);
  assert.equal(notes.length, 2);
  assert.equal(lab.authority.orders.length, 0);
  lab.addresses = ["192.0.2.9"];
  lab.response = `HTTP/1.1 200 OK\r\n\r\n${records.thumbprints().values().next().value}`;
  await lab.after(RETRIES.dns.maxMs);
  assert.deepEqual(lab.authority.issued, { "a.test": 1 });
});

const ROUTER_PAGE = "HTTP/1.1 403 Forbidden\r\n\r\n";

Deno.test("behind a router that answers by itself, the authority decides", async () => {
  const lab = await Lab.start(1);
  lab.nodeAddresses = ["192.168.1.10", "2001:db8::10"];
  lab.response = ROUTER_PAGE;
  lab.siblings.set("www.a.test", "a.test").set("www.b.test", "b.test");
  lab.addressesByDomain.set("www.b.test", ["198.51.100.1"]).set("c.test", []);
  const domains = ["a.test", "b.test", "c.test"];
  await lab.settle(domains);
  await lab.settle(domains);
  assert.deepEqual(lab.authority.issued, { "a.test": 1, "b.test": 1, "www.a.test": 1 });
  const { problem } = lab.nodes[0].records.order("c.test")!;
  assert.match(problem, /create an A record with the public address of the router .* to a node \(n1\)$/);
});

Deno.test("a node's public address is suggested, although the nodes gossip privately", async () => {
  const lab = await Lab.start(1);
  lab.nodeAddresses = ["10.0.0.1", "203.0.113.5"];
  lab.response = ROUTER_PAGE;
  await lab.settle();
  assert.match(lab.nodes[0].notes[0], /not this cluster.* of a node \(n1: 203\.0\.113\.5\)$/);
  assert.equal(lab.authority.orders.length, 0);
});

Deno.test("failed validations back off to a day, until the domain's check passes", async () => {
  const lab = await Lab.start(1);
  const { authority, nodes: [{ records }] } = lab;
  lab.nodeAddresses = ["192.168.1.10"];
  lab.response = ROUTER_PAGE;
  authority.readChallenge = () => "<html>";
  await lab.settle();
  assert.match(records.order("a.test")!.problem, /^no response for a\.test\. .* address of the router/);
  for (let day = 0; day < 7; day++) await lab.after(DAY_MS);
  assert.equal(records.order("a.test")!.nextAttemptMs, BigInt(lab.nowMs + DAY_MS));
  await lab.after(RECHECK_MS);
  assert.equal(authority.orders.length, 8);

  authority.readChallenge = undefined;
  lab.response = `HTTP/1.1 200 OK\r\n\r\n${records.thumbprints().values().next().value}`;
  await lab.after(RECHECK_MS);
  await lab.settle();
  assert.deepEqual(authority.issued, { "a.test": 1 });
});

Deno.test("a load balancer in front of the cluster may redirect to HTTPS", async () => {
  const lab = await Lab.start(1);
  const [{ notes, records }] = lab.nodes;
  const redirect = (host: string) => `HTTP/1.1 301 Moved\r\nlocation: https://${host}/x\r\n\r\n`;
  lab.response = redirect("a.test");
  lab.secureResponse = "<html>another site";
  await lab.settle();
  assert.match(notes[0], /a\.test points to 192\.0\.2\.1, which is not this cluster/);
  assert.match(lab.lastRequest, /\r\nUser-Agent: \w/, "some firewalls refuse requests without it");
  lab.secureResponse = records.thumbprints().values().next().value!;
  for (const host of ["other.test", "a.test:8001"]) {
    lab.response = redirect(host);
    await lab.after(RETRIES.dns.maxMs);
  }
  assert.deepEqual(lab.authority.issued, {});
  lab.response = redirect("a.test");
  await lab.after(RETRIES.dns.maxMs);
  assert.deepEqual(lab.authority.issued, { "a.test": 1 });
});

Deno.test("the other name of a site gets a certificate only if it leads to the cluster", async () => {
  const lab = await Lab.start(1);
  const [{ notes, records }] = lab.nodes;
  lab.siblings.set("www.a.test", "a.test");
  await lab.settle();
  await lab.settle();
  assert.deepEqual(lab.authority.issued, { "a.test": 1 }, "no address answers");
  assert.equal(notes.length, 1);
  lab.response = `HTTP/1.1 200 OK\r\n\r\n${records.thumbprints().values().next().value}`;
  await lab.after(HOUR_MS);
  assert.deepEqual(lab.authority.issued, { "a.test": 1, "www.a.test": 1 });
});

Deno.test("a client can request a certificate before it is due, and after failures", async () => {
  const lab = await Lab.start(2);
  const [{ records }] = lab.nodes;
  lab.authority.readChallenge = () => "<html>";
  await lab.settle();
  lab.authority.readChallenge = undefined;
  for (const count of [1, 2]) {
    await lab.after(1_000);
    assert.equal(lab.authority.issued["a.test"] ?? 0, count - 1);
    await records.requestOrder("a.test", lab.nowMs);
    await lab.settle();
    await lab.after(TAKEOVER_MS);
    assert.equal(lab.authority.issued["a.test"], count);
  }
});

Deno.test("a request is kept if the order changes at the same time on the other side of a partition", async () => {
  const lab = await Lab.start(2);
  const [one, two] = lab.nodes;
  await lab.settle();
  lab.groups = [["n1"], ["n2"]];
  const failed = { failures: 3, failureKind: "refused", nextAttemptMs: BigInt(lab.nowMs + DAY_MS) };
  for (let i = 0; i < 3; i++) await one.records.putOrder("a.test", failed);
  await two.records.requestOrder("a.test", lab.nowMs);
  lab.groups = [["n1", "n2"]];
  await two.store.merge([toWire(one.records.orderRecord("a.test") as SignedRecord) as Record]);
  const { failures, nextAttemptMs, requestedMs } = two.records.order("a.test")!;
  assert.deepEqual([failures, nextAttemptMs, requestedMs], [0, 0n, BigInt(lab.nowMs)]);
  await two.records.putOrder("a.test", { ...two.records.order("a.test"), failures: 1, nextAttemptMs: 5n });
  assert.equal(two.records.order("a.test")!.nextAttemptMs, 5n);
});

Deno.test("a request is kept if it arrives while the certificate of the previous one is being stored", async () => {
  const lab = await Lab.start(1);
  const [{ records }] = lab.nodes;
  await records.putOrder("a.test", { requestedMs: 5n });
  await records.requestOrder("a.test", 6);
  await records.removeOrder("a.test", 5n);
  assert.equal(records.order("a.test")?.requestedMs, 6n);
  await records.removeOrder("a.test", 6n);
  assert.equal(records.order("a.test"), undefined);

  // The new request is not on the disk yet when the removal reads the previous one.
  await records.requestOrder("a.test", 7);
  await Promise.all([records.removeOrder("a.test", 7n), records.requestOrder("a.test", 8)]);
  assert.equal(records.order("a.test")?.requestedMs, 8n);
});

Deno.test("wildcards are validated by DNS records, which the operator's program changes", async () => {
  const dir = await Deno.makeTempDir();
  await using _dir = { [Symbol.asyncDispose]: () => Deno.remove(dir, { recursive: true }) };
  const dnsCommand = `${dir}/dns`;
  await Deno.writeTextFile(dnsCommand, `#!/bin/sh\necho "$@" >>${dir}/calls\n`, { mode: 0o755 });
  const lab = await Lab.start(1, { dnsCommand });
  await lab.settle(["*.a.test"]);
  assert.equal(lab.certificate(lab.nodes[0], "*.a.test").subjectAltName, "DNS:*.a.test");
  const [present, cleanup] = (await Deno.readTextFile(`${dir}/calls`)).trim().split("\n");
  assert.match(present, /^present _acme-challenge\.a\.test\. [\w-]{43}$/);
  assert.equal(cleanup, present.replace("present", "cleanup"));

  await Deno.writeTextFile(dnsCommand, "#!/bin/sh\necho no such zone >&2\nexit 3\n");
  await lab.settle(["*.b.test"]);
  const { problem } = lab.nodes[0].records.order("*.b.test")!;
  assert.match(problem, /dns present exited with code 3: no such zone$/);

  await Deno.writeTextFile(dnsCommand, `#!/bin/sh\necho "$@" >${dir}/last\n`);
  lab.authority.onStep = (step) => step === "finalized" && lab.nodes[0].kill();
  await lab.settle(["*.c.test"]);
  assert.match(await Deno.readTextFile(`${dir}/last`), /^cleanup _acme-challenge\.c\.test\. /);

  const other = await Lab.start(1);
  await other.settle(["*.a.test"]);
  assert.match(other.nodes[0].notes[0], /a wildcard needs --acme-dns-command/);
});

Deno.test("rule 8: a node has a limited number of concurrent orders", async () => {
  const lab = await Lab.start(1);
  let most = 0;
  lab.authority.onStep = () => {
    most = Math.max(most, lab.authority.orders.filter(({ status }) => status !== "valid").length);
  };
  const domains = Array.from({ length: 3 * MAX_ORDERS }, (_, i) => `${i}.test`);
  await lab.settle(domains);
  assert.equal(Object.keys(lab.authority.issued).length, domains.length);
  assert.ok(most <= MAX_ORDERS, `${most}`);
});

Deno.test("nodes with a program for DNS challenges order before the others", () => {
  const nodes = ["a", "b", "c", "d"].map((id) => ({ id, hasDnsCommand: id === "c" }));
  for (const attempt of ["x/0", "x/1", "y/0"]) {
    const ranks = nodes.map((self) =>
      orderRank(attempt, { self, others: nodes.filter((each) => each !== self) })
    );
    assert.deepEqual([ranks[2], ranks.toSorted()], [0, [0, 1, 2, 3]]);
  }
});
