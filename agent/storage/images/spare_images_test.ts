import assert from "node:assert/strict";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import {
  type VmSpawnRequest,
  VmSpawnRequestSchema,
  type WorkloadState,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { EnsureOptions } from "../../../runtime/image/mod.ts";
import { cannot, RuntimeError } from "../../../runtime/lib/errors.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { fake } from "../../../tests/support/fake.ts";
import { TAG } from "../../cluster/core/tags.ts";
import { memoryStore } from "../../cluster/records/testing.ts";
import { ImageRecords } from "./image_records.ts";
import {
  IMAGE_HOLDERS,
  SPARE_AGAIN_MS,
  SPARE_INTERVAL_MS,
  SPARE_TURN_MS,
  SpareImages,
  type SpareImagesOptions,
} from "./spare_images.ts";

type Request = Exclude<MessageInitShape<typeof VmSpawnRequestSchema>, VmSpawnRequest>;
/** A workload's request, with its node and state if they are not the default. */
type Workload = Request & { nodeId?: string; status?: WorkloadState["status"]; mirrored?: boolean };

const REPLICA = { imageRef: "web:1", imageDigest: "loaded", replica: { application: "shop" } };
const PULLED = { ...REPLICA, imageRef: "nginx", imageDigest: "pulled" };

/** Creates nodes, on the first of which `web:1` was loaded and the workloads run. */
async function scene(size: number, workloads: Workload[], schedules: Request[] = []) {
  const imageRecords = new ImageRecords(await memoryStore());
  await imageRecords.put({ name: "web:1", digest: "loaded", nodeId: "n0", nodeName: "n0" });
  const nodes = Array.from({ length: size }, (_, i) => ({
    id: `n${i}`,
    kind: "hypercore" as const,
    life: "live" as "live" | "failed",
    member: { tags: { [TAG.arch]: "amd64" } as Record<string, string> },
    header: { tags: {} as Record<string, string> },
  }));
  const state = { nowMs: 0, names: [] as string[], errors: new Map<string, Error>() };
  const stored = new Set<string>();
  const isLive = (nodeId: string) => nodes.some(({ id, life }) => id === nodeId && life === "live");
  const fetched: string[] = [];
  const whole = (request: Request) => create(VmSpawnRequestSchema, request);
  const spares = nodes.map(({ id }) =>
    new SpareImages(fake<SpareImagesOptions>({
      nodeId: id,
      core: {
        nodes: () => nodes,
        list: () =>
          workloads.map(({ nodeId = "n0", status = "running", mirrored, ...request }) => ({
            nodeId,
            isLive: isLive(nodeId),
            workload: { status, mirrored, sourceRequest: whole(request) },
          })),
      },
      schedules: { all: () => schedules.map((each) => ({ request: whole(each) })) },
      images: {
        ensure(ref: string, { digest }: { digest: string }) {
          state.names.push(ref);
          fetched.push(`${id} ${digest}`);
          if (state.errors.has(id)) return Promise.reject(state.errors.get(id));
          return Promise.resolve(stored.add(`${id} ${digest}`));
        },
      },
      members: {
        isOn: (nodeId: string, { imageDigest }: { imageDigest: string }) =>
          Promise.resolve(isLive(nodeId) && stored.has(`${nodeId} ${imageDigest}`)),
      },
      apps: { hasCopies: (name: string) => name === "protected" },
      imageRecords,
      volumeRecords: { registers: () => [] },
      signatureRules: (ref: string) => ref === "signed" ? [{ keys: {} }] : [],
      steadyMs: () => state.nowMs,
      signal: new AbortController().signal,
      log: silentLog,
    }))
  );
  /** Lets time pass. Returns the downloads of the live nodes. */
  const after = async (ms: number) => {
    state.nowMs += ms;
    for (const [i, each] of spares.entries()) if (nodes[i].life === "live") await each.fetch();
    return fetched.splice(0);
  };
  return { nodes, imageRecords, state, after };
}

Deno.test("a few nodes keep a loaded image, and another one replaces a failed keeper", async () => {
  const { nodes, after } = await scene(8, [REPLICA, REPLICA]);
  const keepers = await after(0);
  assert.equal(new Set(keepers).size, IMAGE_HOLDERS);
  assert.deepEqual(await after(SPARE_INTERVAL_MS), []);
  nodes.find(({ id }) => keepers[0].startsWith(id))!.life = "failed";
  const successors = await after(SPARE_INTERVAL_MS);
  assert.equal(successors.length, 1);
  assert.deepEqual(await after(SPARE_AGAIN_MS), [...keepers.slice(1), ...successors].sort());
});

Deno.test("one other node keeps a pulled image, and another one replaces a failed keeper", async () => {
  const { nodes, after } = await scene(8, [PULLED, PULLED]);
  const [keeper, ...others] = await after(0);
  assert.match(keeper, /^n[1-7] pulled$/);
  assert.deepEqual([...others, ...await after(SPARE_TURN_MS), ...await after(SPARE_TURN_MS)], []);
  assert.deepEqual(await after(SPARE_AGAIN_MS), [keeper], "the keeper checks that it still has the image");
  nodes.find(({ id }) => keeper.startsWith(id))!.life = "failed";
  assert.match((await after(SPARE_INTERVAL_MS)).join(), /^n[1-7] pulled$/);
});

Deno.test("the next node takes the spare of an image if the first has no room", async () => {
  const [first] = await (await scene(8, [PULLED])).after(0);
  const { state, after } = await scene(8, [PULLED]);
  state.errors.set(first.split(" ")[0], cannot("pull", "exhausted", "the disk is full"));
  assert.deepEqual(await after(0), [first]);
  const keepers = (await after(SPARE_TURN_MS)).filter((line) => line !== first);
  assert.equal(keepers.length, 1);
  assert.deepEqual(await after(SPARE_AGAIN_MS), keepers);
});

Deno.test("a pulled image gets a spare if it can fail over and only one node has it", async () => {
  const count = async (workloads: Workload[], tags = {}) => {
    const { nodes, after } = await scene(4, workloads.map((each) => ({ ...PULLED, ...each })));
    Object.assign(nodes[1].member.tags, tags);
    return (await after(0)).length;
  };
  const volume = { mounts: [{ type: "volume" as const, source: "pg" }] };
  assert.equal(await count([{ replica: undefined }], { [TAG.respawn]: "1" }), 1);
  for (
    const kept of [{ runtime: { name: "vm" } }, { status: "stopped" as const }, { ...volume, backup: {} }]
  ) {
    assert.equal(await count([kept]), 1, JSON.stringify(kept));
  }
  assert.equal(await count([{}, { nodeId: "n1", status: "starting" }]), 1);
  assert.equal(await count([{}, { nodeId: "n1" }]), 0);
  const others = [
    { status: "starting" as const },
    { status: "completed" as const },
    { replica: undefined },
    { node: "n0" },
    { restart: "no" },
    volume,
    { ...volume, mirrored: true },
  ];
  for (const other of others) assert.equal(await count([other]), 0, JSON.stringify(other));
});

Deno.test("a spare goes to no node that is faulty, being removed or down", async () => {
  const { nodes, after } = await scene(5, [PULLED]);
  nodes[1].header.tags[TAG.conditions] = "disk";
  nodes[2].header.tags[TAG.removing] = "1";
  nodes[3].life = "failed";
  assert.deepEqual(await after(0), ["n4 pulled"]);
  nodes[4].life = "failed";
  assert.deepEqual(await after(SPARE_AGAIN_MS), []);
});

Deno.test("a spare goes to another architecture only if no other node has the image's", async () => {
  const { nodes, state, after } = await scene(3, [PULLED]);
  nodes[1].member.tags[TAG.arch] = "arm64";
  assert.deepEqual(await after(0), ["n2 pulled"]);
  nodes[2].life = "failed";
  state.errors.set("n1", new RuntimeError("not-found", "Cannot use image", { tag: "other-platform" }));
  assert.deepEqual(await after(SPARE_INTERVAL_MS), ["n1 pulled"]);
  assert.deepEqual(await after(SPARE_AGAIN_MS), [], "an image without a variant for it is not tried again");
});

Deno.test("a few nodes keep a mounted image, also if a registry has the workload's own", async () => {
  const mounts = [{ type: "image" as const, source: "files@sent" }];
  const { after } = await scene(8, [{ ...PULLED, mounts }]);
  const digests = (await after(0)).map((line) => line.split(" ")[1]);
  assert.deepEqual(digests.sort(), ["pulled", ...Array(IMAGE_HOLDERS).fill("sent")]);
});

Deno.test("only nodes with the architecture of an image keep it", async () => {
  const { nodes, after } = await scene(8, [REPLICA]);
  for (const { member } of nodes.slice(2)) member.tags[TAG.arch] = "arm64";
  assert.deepEqual(await after(0), ["n0 loaded", "n1 loaded"]);
});

Deno.test("several nodes keep only loaded images that can start without their node", async () => {
  const kept = async (workload: Request, tags = {}) => {
    const { nodes, after } = await scene(1, [workload]);
    Object.assign(nodes[0].member.tags, tags);
    return (await after(0)).join();
  };
  const volume = { mounts: [{ type: "volume" as const, source: "pg" }] };
  assert.equal(await kept({ ...REPLICA, imageDigest: "earlier" }), "n0 earlier");
  assert.equal(await kept({ ...REPLICA, ...volume, backup: {} }), "n0 loaded");
  assert.equal(await kept({ ...REPLICA, replica: undefined }, { [TAG.respawn]: "1" }), "n0 loaded");
  const others = [
    { imageRef: "nginx", imageDigest: "pulled" },
    { replica: undefined },
    { node: "n0" },
    { restart: "no" },
    { mounts: [{ type: "bind" as const, source: "/srv" }] },
    volume,
  ];
  for (const other of others) assert.equal(await kept({ ...REPLICA, ...other }), "", JSON.stringify(other));
  const { after } = await scene(1, [], [{ imageRef: "web:1" }, { imageRef: "nginx" }]);
  assert.deepEqual(await after(0), ["n0 loaded"]);
});

Deno.test("a few nodes keep the pulled image of a stateless service if its app has copies", async () => {
  const replicas = ["shop", "protected"].map((application) => ({
    imageRef: "nginx",
    imageDigest: "pulled",
    replica: { application },
  }));
  const { after } = await scene(8, replicas);
  assert.equal((await after(0)).length, IMAGE_HOLDERS);
});

Deno.test("all nodes that could run it keep a spare image that needs a signature", async () => {
  const replica = { application: "protected" };
  const { nodes, after } = await scene(8, [{ imageRef: "signed", imageDigest: "pulled", replica }]);
  nodes[7].member.tags[TAG.arch] = "arm64";
  assert.deepEqual(await after(0), nodes.slice(0, 7).map(({ id }) => `${id} pulled`));
});

Deno.test("a failed download of a spare image is retried with exponential backoff", async () => {
  const { state, after } = await scene(1, [REPLICA]);
  state.errors.set("n0", new Error("the disk is full"));
  const attempts = [];
  for (let i = 0; i < 8; i++) attempts.push((await after(SPARE_INTERVAL_MS)).length);
  assert.deepEqual(attempts, [1, 1, 0, 1, 0, 0, 0, 1]);
});

Deno.test("spare copies of a digest are kept for each repository into which it was loaded", async () => {
  const requests = ["other:1", "web:1", "worker:1"].map((imageRef) => ({ ...REPLICA, imageRef }));
  const { imageRecords, state, after } = await scene(1, requests);
  await imageRecords.put({ name: "worker:1", digest: "loaded", nodeId: "n0", nodeName: "n0" });
  await after(0);
  assert.deepEqual(state.names, ["web:1", "worker:1"]);
});

Deno.test("a node keeps images and signatures for the workloads that can fail over to its copies", async () => {
  const on = (source: string, fields = {}) => {
    const request = {
      imageRef: source,
      imageDigest: "pulled",
      mounts: [{ type: "volume" as const, source }],
      ...fields,
    };
    return {
      nodeId: "n0",
      workload: { mirrored: true, sourceRequest: create(VmSpawnRequestSchema, request) },
    };
  };
  const copies = { here: "n1", pinned: "n1", elsewhere: "n2" }, rules = [{ keys: {}, judge() {} }];
  const fetched: unknown[] = [];
  await new SpareImages(fake<SpareImagesOptions>({
    nodeId: "n1",
    core: { nodes: () => [], list: () => [on("here"), on("pinned", { node: "n0" }), on("elsewhere")] },
    schedules: { all: () => [] },
    imageRecords: { list: () => [] },
    volumeRecords: {
      registers: () =>
        Object.entries(copies).map(([name, nodeId]) => ({ name, mirroring: { copies: [{ nodeId }] } })),
    },
    images: {
      ensure: (ref: string, { digest, signatures }: EnsureOptions) =>
        Promise.resolve(fetched.push([ref, digest, signatures])),
    },
    signatureRules: () => rules,
    steadyMs: () => 0,
    signal: new AbortController().signal,
    log: silentLog,
  })).fetch();
  assert.deepEqual(fetched, [["here", "pulled", rules]]);
});
