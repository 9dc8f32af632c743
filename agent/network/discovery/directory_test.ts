import assert from "node:assert/strict";
import { seededRandom } from "../../../gossip/mod.ts";
import type { NetworkMember } from "../../cluster/core/routing/network_plan.ts";
import { MemberNames } from "../../proxy/names/member_names.ts";
import { Directory } from "./directory.ts";
import { replica, SELF } from "./testing.ts";

const [CLIENT, A, B, C, D] = [2, 3, 4, 5, 6].map((last) => `10.48.0.${last}`);
const FRONT = replica("shop/front", { address: CLIENT });
const NEXT = { revision: "2-b", role: "standby" } as const;

/** A node with {@linkcode FRONT}, whose other members change. */
class Node {
  directory = new Directory();

  set(...members: NetworkMember[]): this {
    const { addresses } = JSON.parse(JSON.stringify(this.directory.state));
    const state = { selfId: SELF, members: [FRONT, ...members], addresses };
    this.directory = new Directory(state, this.directory);
    return this;
  }

  ask(name: string, client = CLIENT): readonly string[] | undefined {
    return new MemberNames(this.directory.state).resolve(client, name)?.data;
  }

  /** Returns the real addresses at which connections arrive. */
  follow(addresses: readonly string[] | undefined, client = CLIENT): string[] | undefined {
    const targets = this.directory.rules().views.filter(({ containers }) => containers.includes(client))
      .flatMap(({ targets }) => targets);
    return addresses?.map((each) =>
      each.startsWith("10.127.")
        ? targets.find(({ address }) => address === each)?.container ?? "refused"
        : each
    );
  }

  reach(name: string, client = CLIENT): string[] | undefined {
    return this.follow(this.ask(name, client), client);
  }
}

Deno.test("each replica has an address, which lasts through updates, moves and scaling", () => {
  const old = [replica("shop/web.1", { address: A }), replica("shop/web.2", { address: B, nodeId: "n2" })];
  const node = new Node().set(...old), kept = node.ask("web");
  assert.deepEqual(node.follow(kept), [A, B]);
  const next = [C, D].map((address, i) => replica(`shop/web.${i + 1}`, { address, nodeId: "n3", ...NEXT }));
  assert.deepEqual(node.set(...old, ...next).ask("web"), kept);
  assert.deepEqual(node.follow(kept), [A, B]);
  assert.deepEqual(node.set(...next).follow(kept), [C, D]);
  assert.deepEqual(node.set(next[0]).follow(kept), [C, C]);
  assert.deepEqual(node.reach("web"), [C]);
  assert.deepEqual(node.set({ ...next[0], role: "removed" }).follow(kept), ["refused", "refused"]);
  assert.equal(node.set().ask("web"), undefined);
  assert.deepEqual(node.set(old[0]).follow(kept), [A, A]);
  assert.deepEqual(new Node().set(...next).ask("web"), kept, "on another node");
});

Deno.test("a migrating application is reached only by those that migrate with it", () => {
  const [web, cron] = [["shop/web", A], ["shop/cron", B]].map(([name, address]) =>
    replica(name, { address, role: "withheld" })
  );
  const node = new Node().set(web, cron), kept = node.ask("web");
  assert.deepEqual([node.follow(kept), node.reach("shop-web-1")], [["refused"], ["refused"]]);
  assert.deepEqual([node.reach("web", B), node.reach("front", B)], [[A], [CLIENT]]);
  assert.deepEqual(node.set({ ...web, role: "selected" }).follow(kept), [A]);
});

Deno.test("a service's addresses lead to ready replicas, else to running ones; a replica's name only to itself", () => {
  const table = [
    [{}, { status: "running" }, [A, A], B],
    [{ status: "running" }, { status: "running" }, [A, B], B],
    [{}, { status: "down" }, [A, A], "refused"],
    [{}, { status: "stopping" }, [A], "refused"],
    [{}, { isLive: false }, [A, A], B],
    [{ status: "down" }, { isLive: false }, [B, B], B],
    [{ status: "down" }, { role: "standby" }, [B, B], B],
    [{ status: "down" }, { status: "down" }, ["refused", "refused"], "refused"],
  ] as const;
  for (const [first, second, service, own] of table) {
    const node = new Node().set(
      replica("shop/web.1", { address: A, ...first }),
      replica("shop/web.2", { address: B, nodeId: "n2", ...second }),
    );
    assert.deepEqual(
      [node.reach("web"), node.reach("shop-web-2")],
      [service, [own]],
      JSON.stringify([first, second]),
    );
    assert.deepEqual(node.directory.rules().networks, [{ members: [CLIENT, A, B] }]);
  }
});

Deno.test("both instances of a moving workload are members, and the new one gets connections once it is ready", () => {
  const db = replica("shop/db", { address: A });
  for (const [status, reached] of [["running", A], ["ready", B]] as const) {
    const node = new Node().set({
      ...db,
      copies: [{ nodeId: "n2", address: B, status, isLive: true }, ...db.copies],
    });
    assert.deepEqual(node.reach("db"), [reached]);
    assert.deepEqual(node.ask("db", A), [A]);
    assert.deepEqual(node.directory.rules().networks, [{ members: [CLIENT, A, B] }]);
  }
});

Deno.test("a replica has Docker's names, and finds its real address under each", () => {
  const [one, two] = [A, B].map((address, i) =>
    replica(`shop/mq.${i + 1}`, { address, aliases: ["rabbit"], status: "running" })
  );
  const node = new Node().set(one, two);
  for (const name of ["mq", "mq.shop", "mq.net", "mq.shop.net.internal", "rabbit"]) {
    assert.deepEqual(node.reach(name), [A, B], name);
    assert.deepEqual(node.ask(name, B), [B, node.ask(name)![0]], name);
  }
  for (const name of ["shop-mq-2", "shop-mq-2.net", two.id]) {
    assert.deepEqual([node.reach(name), node.ask(name, B)], [[B], [B]], name);
  }
  assert.deepEqual(node.ask("tasks.mq"), [A, B]);
  const reverse = (address: string) => node.ask(`${address.split(".").reverse().join(".")}.in-addr.arpa`);
  assert.deepEqual(reverse(B), [two.id, "mq", "mq.shop", "rabbit", "shop-mq-2", `${two.id}.internal`]);
  for (const name of ["mq", "shop-mq-1"]) assert.deepEqual(reverse(node.ask(name)![0]), [name]);
});

Deno.test("new replicas reach the new revision of other services, and others the serving one", () => {
  const node = new Node().set(
    replica("shop/api", { address: A }),
    replica("shop/api", { address: B, ...NEXT }),
    replica("shop/web", { address: C, ...NEXT }),
    replica("blog/web", { address: D, ...NEXT }),
  );
  assert.deepEqual([CLIENT, C, D].map((client) => node.reach("api", client)), [[A], [B], [A]]);
  assert.deepEqual(node.reach("front", C), [CLIENT], "an unchanged service");
});

Deno.test("a new replica that serves in a rolling update reaches another service's new replicas only once one is ready", () => {
  for (const [status, reached] of [["running", A], ["ready", B]] as const) {
    const node = new Node().set(
      replica("shop/api", { address: A }),
      replica("shop/api", { address: B, status, ...NEXT }),
      replica("shop/web.1", { address: C, ...NEXT, role: "selected" }),
      replica("shop/web.2", { address: D, ...NEXT }),
    );
    assert.deepEqual([C, D].map((client) => node.reach("api", client)), [[reached], [B]]);
  }
});

Deno.test("no address of its own name leads a new replica to the revision beside which it runs", () => {
  const old = [A, B].map((address, i) => replica(`shop/web.${i + 1}`, { address }));
  const next = replica("shop/web.1", { address: C, status: "running", ...NEXT });
  assert.deepEqual(new Node().set(...old, next).reach("web", C), [C, C]);
  assert.deepEqual(
    new Node().set(old[1], next).reach("web", C),
    [C, B],
    "peers that are replaced one at a time",
  );
});

Deno.test("in a shared network, a service reaches its own application first, and nobody takes its names", () => {
  const db = replica("shop/db", { address: A, createdAtMs: 2 });
  const names = ["db", "db.shop", "tasks.db", "shop-db-1", db.id];
  const node = new Node().set(
    db,
    replica("blog/db", { address: B, aliases: [...names.slice(1), "db.org"] }),
    replica("wiki/web", { address: C }),
  );
  for (const name of names) assert.deepEqual(node.reach(name), [A], name);
  const ofOthers = ["db", "db.org", "db.shop"].map((name) => node.reach(name, C));
  assert.deepEqual(ofOthers, [[B], [B], [A]], "a name of several applications belongs to the oldest");
  assert.equal(node.directory.rules().views.length, 1, "the targets are not repeated for each application");
});

Deno.test("services of one application share an alias", () => {
  const node = new Node().set(
    replica("shop/a", { address: A, aliases: ["pool"] }),
    replica("shop/b", { address: B, aliases: ["pool"] }),
    replica("shop/c", { address: C, aliases: ["pool"], status: "down" }),
  );
  assert.deepEqual(node.reach("pool"), [A, B]);
});

Deno.test("the name of a replica can have underscores, as in Docker", () => {
  const node = new Node().set(replica("my-shop/db", { address: A }));
  for (const name of ["my_shop-db-1", "my_shop_db_1"]) assert.deepEqual(node.reach(name), [A], name);
});

Deno.test("names and addresses of another network are unknown, also within an application", () => {
  const db = replica("shop/db", { address: A, networks: ["back"] });
  const node = new Node().set(db, replica("shop/api", { address: B, networks: ["net", "back"] }));
  for (
    const name of ["db", "db.back", "api.back", "tasks.db", "shop-db-1", db.id, "3.0.48.10.in-addr.arpa"]
  ) {
    assert.equal(node.ask(name), undefined, name);
    assert.notEqual(node.ask(name, B), undefined, name);
  }
  assert.deepEqual(node.follow(node.ask("db", B)), ["refused"]);
  assert.deepEqual(node.directory.rules().networks, [{ members: [A, B] }, { members: [CLIENT, B] }]);
});

Deno.test("a default host name leads to the replica that serves, and to no other application", () => {
  const hostname = "0123456789ab";
  const old = replica("shop/web", { address: A, id: hostname });
  const next = replica("shop/web", { address: B, hostname, ...NEXT });
  const stranger = replica("blog/web", { address: C, hostname, createdAtMs: 0 });
  const node = new Node().set(old, next, stranger),
    reverse = `${B.split(".").reverse().join(".")}.in-addr.arpa`;
  assert.deepEqual([node.ask(hostname), node.ask(hostname, B), node.ask(reverse)?.[0]], [[A], [B], next.id]);
  node.set(next);
  assert.deepEqual([node.ask(hostname), node.ask(next.id), node.ask(reverse)?.[0]], [[B], [B], hostname]);
});

Deno.test("a directory that keeps unchanged zones is like a new one", () => {
  const random = seededRandom(1), members = new Map<string, NetworkMember>();
  const pick = <T>(...items: T[]) => items[random.int(items.length)];
  let directory = new Directory();
  for (let round = 0; round < 300; round++) {
    const address = `10.48.0.${2 + random.int(12)}`, application = pick("shop", "blog", "wiki");
    const member = replica(`${application}/${pick("web", "db")}.${pick(1, 2)}`, {
      address,
      networks: pick([application], [application], [application, "shared"]),
      nodeId: pick(SELF, "other"),
      status: pick("ready", "running", "down"),
      ...pick<Partial<NetworkMember>>({}, NEXT),
    });
    if (!members.delete(address)) members.set(address, member);
    const state = { selfId: SELF, members: [...members.values()], addresses: directory.state.addresses };
    directory = new Directory(state, directory);
    const [kept, fresh] = [directory, new Directory(state)].map((each) => [
      each.rules(),
      [...members.keys()].map((client) =>
        ["web", "db.shop"].map((name) => new MemberNames(each.state).resolve(client, name))
      ),
    ]);
    assert.deepEqual(kept, fresh, `round ${round}`);
  }
});

Deno.test("a virtual address is traced to its service, and never passes for an outside address", () => {
  const node = new Node().set(replica("shop/db", { address: A }));
  const [address] = node.ask("db")!;
  assert.deepEqual(node.directory.ownersOf(address), ["shop/db"]);
  assert.deepEqual(node.directory.ownersOf(A), [A]);
  assert.deepEqual(new Directory().ownersOf(address), ["/"]);
});
