import assert from "node:assert/strict";
import { type Claim, Claims } from "../../agent/cluster/subnets/core/claims.ts";
import { DEFAULT_POOL } from "../../agent/cluster/subnets/core/ranges.ts";
import { type Random, seededRandom } from "../../gossip/random.ts";
import { overlaps } from "../../runtime/lib/cidr.ts";

const NODES = 4_000;
const ENROLMENTS_PER_SECOND = 20;
const MAX_DELAY_SECONDS = 3;
const MAX_SKEW_MS = 2_000;
/** Virtual time within which all conflicts must be resolved. */
const MAX_SETTLE_SECONDS = 120;
const NEEDS = { pool: DEFAULT_POOL, prefix: 24, routes: [] };

interface Member {
  claims: Claims;
  /** Version of each node's record. */
  versions: Map<string, number>;
  side: number;
  skewMs: number;
}

interface Node {
  id: string;
  member: Member;
  /** All its claims, the current one last. */
  history: Claim[];
}

/** Nodes that enrol at members. Each knows the claims that its member knows; records arrive late and in any order. */
class World {
  readonly members: Member[];
  readonly nodes: Node[] = [];
  isSplit = false;
  #second = 0;
  #inFlight: { node: Node; version: number; to: Member; dueSecond: number }[] = [];

  constructor(private readonly random: Random, members: number) {
    this.members = Array.from({ length: members }, (_, i) => (
      { claims: new Claims(), versions: new Map(), side: i % 2, skewMs: random.int(MAX_SKEW_MS) }
    ));
  }

  get moves(): number {
    return this.nodes.reduce((sum, { history }) => sum + history.length - 1, 0);
  }

  enrol(count: number): void {
    for (let n = 1; n <= count; n++) {
      const member = this.members[this.random.int(this.members.length)];
      const node = { id: this.random.bytes(8).toHex(), member, history: [] };
      this.nodes.push(node);
      this.#deliver(node, { to: member, version: this.#claim(node) });
      if (n % ENROLMENTS_PER_SECOND === 0) this.#tick();
    }
  }

  /** Runs until no record is on its way. Checks that all members then agree on a distinct subnet for each node. */
  settle(): void {
    for (let seconds = 0; this.#inFlight.length > 0; seconds++) {
      assert(seconds < MAX_SETTLE_SECONDS, "nodes keep moving");
      this.#tick();
    }
    assert.equal(new Set(this.nodes.map(({ history }) => history.at(-1)!.cidr)).size, this.nodes.length);
    for (const { id, history } of this.nodes) {
      const { cidr } = history.at(-1)!;
      assert(overlaps(cidr, DEFAULT_POOL) && cidr.endsWith(".0/24"));
      assert(this.members.every(({ claims }) => claims.get(id)?.cidr === cidr && !claims.rivalOf(id)));
    }
  }

  #tick(): void {
    this.#second++;
    this.#inFlight = this.#inFlight.filter((record) => {
      if (this.isSplit && record.to.side !== record.node.member.side) record.dueSecond++;
      if (record.dueSecond <= this.#second) this.#deliver(record.node, record);
      return record.dueSecond > this.#second;
    });
    for (const node of this.nodes) {
      const { id, member: { claims, versions }, history } = node;
      // Losers choose by themselves, without knowing of each other.
      if (claims.rivalOf(id) !== undefined && versions.get(id) === history.length) this.#claim(node);
    }
  }

  #claim(node: Node): number {
    const { random } = this, { claims, skewMs } = node.member;
    const version = node.history.push(claims.choose(NEEDS, { random, nowMs: this.#second * 1_000 + skewMs }));
    for (const to of this.members) {
      this.#inFlight.push({ node, version, to, dueSecond: this.#second + 1 + random.int(MAX_DELAY_SECONDS) });
    }
    return version;
  }

  #deliver({ id, history }: Node, { to, version }: { to: Member; version: number }): void {
    if (version <= (to.versions.get(id) ?? 0)) return;
    to.versions.set(id, version);
    to.claims.set(id, history[version - 1]);
  }
}

Deno.test("4,000 nodes that enrol at several members get distinct subnets, and few move", () => {
  const world = new World(seededRandom(1), 4);
  world.enrol(NODES);
  world.settle();
  assert(world.moves < NODES / 20, `${world.moves} moves`);
});

Deno.test("4,000 nodes get distinct subnets if they enrol on both sides of a partition", () => {
  const world = new World(seededRandom(2), 4);
  world.enrol(100);
  world.settle();
  const subnets = () => world.nodes.map(({ history }) => history.at(-1)!.cidr);
  const before = subnets();
  world.isSplit = true;
  world.enrol(NODES - before.length);
  assert(new Set(subnets()).size < NODES - 500, "the sides have given out the same subnets");
  world.isSplit = false;
  world.settle();
  assert.deepEqual(subnets().slice(0, before.length), before);
});
