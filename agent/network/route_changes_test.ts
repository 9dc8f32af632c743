import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { type Random, seededRandom } from "../../gossip/mod.ts";
import {
  PublishedPortSchema,
  Rank,
  ReplicaSchema,
  type WorkloadState,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { ClusterRoutes } from "../cluster/routes/cluster_routes.ts";
import { InstanceIndex } from "../cluster/core/instances.ts";
import { RoutePlan } from "../cluster/core/routing/route_plan.ts";
import { Serving } from "../cluster/core/routing/service_plan.ts";
import { TAG } from "../cluster/core/tags.ts";
import { member, servingRevision, spawnRequest, workload } from "../cluster/core/testing.ts";
import type { ApplicationRules } from "../cluster/routes/service_rules.ts";
import { parseAuthority } from "../proxy/routing/authority.ts";
import { Balancer } from "../proxy/routing/balancer.ts";
import { RouteTable } from "../proxy/routing/route_table.ts";
import { openRule } from "../proxy/rules/path_rule.ts";
import type { Route, RouteChanges } from "../proxy/types.ts";
import { DomainRoutes } from "./certificates/domain_routes.ts";

const IDS = ["a", "b", "c", "d", "e", "f", "g", "h"], NODES = ["self", "n1", "n2"];
const APPLICATIONS = ["shop", "blog"], DOMAINS = ["x.test", "y.test"], PORTS = [80, 443, 8080];
const HOSTS = [...IDS, ...APPLICATIONS, "shop--web", "blog--api", ...DOMAINS, "other.test"];
const NO_RULES: ApplicationRules = { revisions: [] };

/** What a node knows of the cluster. */
class Knowledge {
  readonly dead = new Set<string>();
  readonly serving = new Serving();
  readonly instances = new InstanceIndex({
    isLive: (nodeId) => !this.dead.has(nodeId),
    isStopped: () => false,
    isCurrent: () => true,
    refresh() {},
    rank: () => Rank.MAJORITY,
  });
  readonly own = new Map<string, Route>();
  readonly rules = new Map<string, ApplicationRules>();
  members = new Map(NODES.map((id) => [id, peer(id, 7000)]));
  certificates: ReadonlySet<string> = new Set();
}

/** The steps from that knowledge to the table of a proxy's worker. */
class Pipeline {
  readonly plan: RoutePlan;
  readonly domains = new DomainRoutes();
  readonly table = new RouteTable([], { balancer: new Balancer({ now: () => 0, random: () => 0 }) });
  readonly #routes: ClusterRoutes;
  /** Number of look-ups of members and rules. */
  reads = 0;

  constructor(readonly known: Knowledge) {
    this.plan = new RoutePlan({ selfId: "self", ...known });
    this.#routes = new ClusterRoutes({
      core: { routePlan: this.plan, isStopped: () => false, agentlessProxy: () => ({ isUp: false }) },
      membership: { members: () => (this.reads++, known.members) },
      apps: { rulesOf: (application) => (this.reads++, known.rules.get(application) ?? NO_RULES) },
    });
  }

  run(touched: readonly string[]): RouteChanges {
    for (const id of touched) this.plan.touch(id);
    this.plan.update();
    const names = this.known.certificates;
    const changes = this.domains.add(this.#routes.changes([...this.known.own.values()]), {
      served: this.plan.published(),
      certificates: { names, covers: ({ domains = [] }) => domains.some((domain) => names.has(domain)) },
    });
    this.table.update(changes);
    return changes;
  }

  /** Returns all that clients and the certificates' orders can observe. */
  answers(): unknown {
    const { table } = this;
    const ports = PORTS.map((port) => [
      table.ownerOf(port),
      table.hasHttp2(port),
      HOSTS.map((host) => {
        const authority = parseAuthority(host), { replica, ...route } = table.lookup(port, authority) ?? {};
        const byPath = ["/", "/api"].map((path) =>
          table.rulesOf(port, authority)?.match(path)?.chosen.target.id
        );
        const replicas = replica?.service.replicas.map(({ route: { id, upstream } }) => ({ id, upstream }));
        return { host, route, replicas, byPath, byId: table.byId(port, host) };
      }),
    ]);
    return { ports, published: this.plan.published(), domains: this.domains.toSecure };
  }
}

function peer(id: string, hopPort: number) {
  return member(id, { tags: { ...member(id).tags, [TAG.hopPort]: `${hopPort}` } });
}

/** Makes one random change. Returns the workloads that it touches. */
function change({ known, plan }: Pipeline, random: Random): readonly string[] {
  const pick = <T>(items: readonly T[]) => items[random.int(items.length)];
  const some = <T>(items: readonly T[]) => items.filter(() => random.int(3) === 0);
  const id = pick(IDS), nodeId = pick(NODES), application = pick(APPLICATIONS), hostPort = pick(PORTS);
  const start = () => {
    const sourceRequest = spawnRequest({
      name: pick(["", "shop", "a"]),
      ports: { [hostPort]: 80 },
      ownPorts: some(some([hostPort])),
      http2Ports: some([hostPort]),
      domains: some(DOMAINS),
      publish: some(some([443, 25])).map((hostPort) => create(PublishedPortSchema, { hostPort, port: 1 })),
      replica: pick([
        undefined,
        create(ReplicaSchema, { application, service: pick(["web", "api"]), slot: 1 }),
      ]),
    });
    const state = {
      status: pick(["running", "running", "starting"] as const),
      createdAtMs: BigInt(random.int(3)),
    };
    known.instances.set(id, nodeId, workload(id, { ...state, sourceRequest, address: "10.48.0.2" }));
  };
  const rules = [{ ...openRule(pick(["", ...DOMAINS])), path: pick(["/", "/api"]) }];
  return pick<() => readonly string[] | void>([
    () => (start(), [id]),
    () => (start(), [id]),
    () => (known.instances.set(id, nodeId, undefined), [id]),
    () => (NODES.forEach((each) => known.instances.set(id, each, undefined)), [id]),
    () => (known.dead.delete(nodeId) || known.dead.add(nodeId), IDS),
    () => {
      const upstream = { kind: "tcp", hostname: "10.48.0.3", port: 1 + random.int(2) } as const;
      if (!known.own.delete(id)) known.own.set(id, { id, aliases: [], hostPort, upstream });
    },
    () => {
      known.serving.set(
        application,
        pick([undefined, servingRevision(id, ["web", "api"]), servingRevision(id)]),
      );
      plan.servingChanged(application);
    },
    () => {
      // Nothing announces that a revision has become readable.
      if (!known.rules.get(application)?.isIncomplete) plan.servingChanged(application);
      const web = { id: `${application}/web`, aliases: [], hostPorts: [80], replicaIds: [], rules };
      const complete = { revisions: [[web]] };
      known.rules.set(application, pick([NO_RULES, complete, { ...NO_RULES, isIncomplete: true }]));
    },
    () => {
      known.members = new Map(known.members).set(nodeId, peer(nodeId, 7000 + random.int(2)));
      if (random.int(4) === 0) known.members.delete(nodeId);
    },
    () => void (known.certificates = new Set(some(DOMAINS))),
  ])() ?? [];
}

Deno.test("a route table that has only received changes answers like a new one", () => {
  const random = seededRandom(1), pipeline = new Pipeline(new Knowledge());
  for (let round = 0; round < 500; round++) {
    pipeline.run([...change(pipeline, random), ...change(pipeline, random)]);
    const fresh = new Pipeline(pipeline.known);
    for (const application of APPLICATIONS) fresh.plan.servingChanged(application);
    fresh.run(IDS);
    assert.deepEqual(pipeline.answers(), fresh.answers(), `round ${round}`);
  }
});

Deno.test("a changed workload causes the same work among 20 and 2,000", () => {
  const [few, many] = [20, 2_000].map((count) => {
    const pipeline = new Pipeline(new Knowledge());
    const set = (index: number, status: WorkloadState["status"]) => {
      const replica = create(ReplicaSchema, {
        application: `app${index >> 2}`,
        service: "web",
        slot: index % 4,
      });
      const sourceRequest = spawnRequest({ replica, domains: [`${index >> 2}.test`] });
      pipeline.known.instances.set(`w${index}`, "n1", workload(`w${index}`, { status, sourceRequest }));
      return `w${index}`;
    };
    pipeline.run(Array.from({ length: count }, (_, index) => set(index, "running")));
    const { reads, domains: { toSecure } } = pipeline, changes = pipeline.run([set(0, "starting")]);
    assert.equal(pipeline.domains.toSecure, toSecure);
    return { changes, reads: pipeline.reads - reads };
  });
  assert.deepEqual([...few.changes.keys()], ["app0/"]);
  assert.deepEqual(many, few);
});
