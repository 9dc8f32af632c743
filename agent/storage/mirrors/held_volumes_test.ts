import assert from "node:assert/strict";
import type { HandlerContext } from "@connectrpc/connect";
import type { CopyReference } from "../../../proto/gen/hypercore/v1/mirror_pb.ts";
import { fake } from "../../../tests/support/fake.ts";
import { PLAIN } from "../volumes/core/mirroring.ts";
import type { MirrorCopy, Register, Update } from "../volumes/core/register.ts";
import { BEING_SENT } from "../volumes/volume_copies.ts";
import type { MirrorContext } from "./context.ts";
import { copyService } from "./copy_service.ts";
import { HeldVolumes } from "./held_volumes.ts";

const REPLACED = /no longer belongs to this node/;
const COPIES: MirrorCopy[] = [
  { id: "c".repeat(16), nodeId: "a", nodeName: "a", isInSync: true },
  { id: "d".repeat(16), nodeId: "b", nodeName: "b", isInSync: true },
];
const ON_A = { holder: "a", copyId: COPIES[0].id };
const ON_B = { holder: "b", copyId: COPIES[1].id };

const nextEpoch: Update = (current) => ({ ...current, epoch: current.epoch + 1 });

/** Returns node "a" as the primary of a volume. Its changes and unmounts wait for `resume`. */
function stalledPrimary({ isLeaving }: { isLeaving: boolean }) {
  const mirroring = { ...PLAIN, wanted: 2, copies: COPIES, isClean: false };
  const voters = [{ id: "voter", nodeId: "a" }];
  let value = { id: "f".repeat(16), name: "data", ...ON_A, epoch: 1, mirroring, voters } as Register;
  const resumed = Promise.withResolvers<void>();
  const unmounting = Promise.withResolvers<void>();
  const copy = {
    primary: {
      check: () => Promise.resolve({ kind: "serving" as const, peers: [ON_B.copyId], stalled: [] }),
      unmount() {
        unmounting.resolve();
        return resumed.promise.then(() => true);
      },
    },
    mirror: { inspect: () => Promise.resolve({}) },
  };
  const context = fake<MirrorContext>({
    nodeId: "a",
    groups: { own: () => value.holder === "a" ? value : undefined },
    directories: { hasJoined: true, reserved: new Map(isLeaving ? [["data", BEING_SENT]] : []) },
    manager: { list: () => [] },
    nodes: { isRevoked: () => false },
    files: { has: () => Promise.resolve(true), get: () => copy, refusal: () => Promise.resolve("no room") },
    registers: {
      records: { get: () => value },
      vote: ({ base }) => Promise.resolve({ chosen: value = base }),
      change: (_known: Register, update: Update) =>
        resumed.promise.then(() => value = update(value) ?? value),
    },
    store: { path: () => "/volumes/data", dataPath: () => "/volumes/data/_data" },
  });
  const held = new HeldVolumes(context);
  const { mount } = held.find("data")!;
  mount.directory.isMarkedAsMirrored = () => Promise.resolve(true);
  mount.directory.dropMountPoint = () => Promise.resolve();
  return {
    context,
    held,
    mount,
    unmounting: unmounting.promise,
    resume: resumed.resolve,
    takeOverAndReturn() {
      held.follow(value = { ...value, ...ON_B });
      held.follow(value = { ...value, ...ON_A });
    },
    takeOver: () => held.follow(value = { ...value, ...ON_B }),
    giveBack: () => held.follow(value = { ...value, ...ON_A }),
    [Symbol.asyncDispose]: () => held[Symbol.asyncDispose](),
  };
}

/** Returns node "a" as the primary of an unmounted volume with an outdated mirror. `steps` lists what a mount has done. */
async function unmountedPrimary({ isLeaving }: { isLeaving: boolean }) {
  const node = stalledPrimary({ isLeaving });
  const { context, mount } = node;
  const steps: string[] = [];
  node.resume();
  const copies = [COPIES[0], { ...COPIES[1], isInSync: false }];
  await mount.change((current) => ({ ...current, mirroring: { ...current.mirroring!, copies } }));
  context.files.closeExport = () => Promise.resolve(void steps.push("closed the export"));
  mount.copy.primary.mount = () => Promise.resolve(void steps.push("mounted"));
  mount.copy.primary.check = () => Promise.resolve({ kind: "unmounted" });
  mount.copy.primary.hasErrors = () => Promise.resolve(false);
  mount.directory.isPlain = () => Promise.resolve(false);
  mount.directory.dropPlain = () => Promise.resolve();
  return { ...node, steps };
}

for (const isLeaving of [false, true]) {
  const volume = isLeaving ? "a moving volume" : "a volume";

  Deno.test(`a change from before a takeover fails, even if ${volume} has returned`, async () => {
    await using node = stalledPrimary({ isLeaving });
    const late = node.mount.change(nextEpoch);
    node.takeOverAndReturn();
    node.resume();
    await assert.rejects(late, REPLACED);
    assert.equal(node.mount.value.epoch, 1);
    assert.equal((await node.held.find("data")!.mount.change(nextEpoch)).epoch, 2);
  });

  Deno.test(`an unmount from before a takeover does not mark ${volume} as clean`, async () => {
    await using node = stalledPrimary({ isLeaving });
    const late = node.mount.close();
    await node.unmounting;
    node.takeOverAndReturn();
    node.resume();
    await assert.rejects(late, REPLACED);
    assert.equal(node.mount.value.mirroring!.isClean, false);
  });

  Deno.test(`a mount from before a takeover leaves the export of ${volume} open`, async () => {
    await using node = await unmountedPrimary({ isLeaving });
    node.mount.directory.dropPlain = () => Promise.resolve(node.takeOver());
    await assert.rejects(node.mount.open(), REPLACED);
    assert.deepEqual(node.steps, []);
  });

  Deno.test(`a mount from before a takeover fails, even if ${volume} has returned`, async () => {
    await using node = await unmountedPrimary({ isLeaving });
    node.mount.journaling.options = () => {
      node.takeOverAndReturn();
      return Promise.resolve({ dataMode: "ordered", journaledPaths: [] });
    };
    await assert.rejects(node.mount.open(), REPLACED);
    assert.deepEqual(node.steps, ["closed the export"]);
  });

  Deno.test(`a takeover cancels the resync that ${volume} needs for min_copies`, async () => {
    await using node = stalledPrimary({ isLeaving });
    const canceled = new AbortController();
    node.mount.filling = { mirror: COPIES[1], ratio: 0, canceled };
    node.takeOverAndReturn();
    assert.throws(() => canceled.signal.throwIfAborted(), REPLACED);
  });
}

Deno.test("a change fails after a takeover that only the new primary's call has reported", async () => {
  await using node = stalledPrimary({ isLeaving: false });
  const service = copyService(node.context, fake({ held: node.held }));
  const late = node.mount.change(nextEpoch);
  const copy = { id: ON_A.copyId, register: { ...node.mount.value, ...ON_B } } as CopyReference;
  const call = fake<HandlerContext>({ values: { get: () => ({ nodeId: "b" }) as never } });
  await assert.rejects(async () => await service.create(copy, call), /no room/);
  node.giveBack();
  node.resume();
  await assert.rejects(late, REPLACED);
  assert.equal(node.mount.value.epoch, 1);
});

Deno.test("a trim that always fails does not keep a volume unmounted", async () => {
  await using node = await unmountedPrimary({ isLeaving: false });
  const { mount } = node, trims: unknown[] = [];
  mount.journaling.options = () => Promise.resolve({ dataMode: "ordered", journaledPaths: [] });
  mount.copy.primary.mount = (_peers, _identity, options) => {
    trims.push(options?.trims);
    return options?.trims ? Promise.reject(new Error("cannot punch a hole")) : Promise.resolve();
  };
  mount.copy.primary.bind = () => Promise.reject(new Error("it is mounted"));
  mount.trimsNext = true;
  for (let count = 0; count < 2; count++) await assert.rejects(mount.open(), /cannot punch a hole/);
  await assert.rejects(mount.open(), /it is mounted/);
  assert.deepEqual([trims, mount.trimsNext], [[true, true, false], false]);
});
