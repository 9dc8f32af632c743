import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { createContextValues, type HandlerContext } from "@connectrpc/connect";
import { AppRolloutSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { SendHomeRequestSchema } from "../../../proto/gen/hypercore/v1/home_pb.ts";
import { fake } from "../../../tests/support/fake.ts";
import { CALLER } from "../../cluster/peer/caller.ts";
import { VolumeOperations } from "../../storage/volumes/operations.ts";
import { homeService, type HomeServiceOptions } from "./home_service.ts";

Deno.test("a holder sends volumes only to their home, and not during other work", async () => {
  const volumes = ["blog.data", "blog_db"], operations = new VolumeOperations("n2"), moved: string[] = [];
  const rollout = create(AppRolloutSchema, { revision: "2", phase: "rolling" });
  const service = homeService(fake<HomeServiceOptions>({
    nodeId: "n2",
    volumeRecords: {
      homes: { groupWith: () => ({ home: { nodeId: "n1", application: "blog" }, group: { volumes } }) },
      holders: () => volumes.map((name) => ({ name, nodeId: "n2" })),
    },
    volumes: { operations, copies: { reserved: new Map() } },
    locks: { take: () => Promise.resolve({ kind: "granted", release: () => Promise.resolve() }) },
    apps: { record: () => ({ revision: "2" }), rollout: () => ({ value: rollout }) },
    manager: { usersOf: () => [{ id: "web", phase: "running", spec: {}, record: {} }] },
    mover: {
      async *move(id: string) {
        moved.push(id);
        yield { id };
      },
    },
    note() {},
  }));
  const ask = async (nodeId = "n1") => {
    const context = fake<HandlerContext>({ values: createContextValues().set(CALLER, fake({ nodeId })) });
    return (await service.sendHome(create(SendHomeRequestSchema, { volume: volumes[0] }), context)).awaited;
  };
  assert.equal(await ask(), "its rollout has finished");
  rollout.phase = "done";
  for (const kind of ["backup", "restore"] as const) {
    using _work = operations.begin("blog_db", { kind });
    assert.equal(await ask(), `its ${kind} has finished`);
  }
  assert(await ask("n3"));
  using _comparison = operations.begin("blog_db", { kind: "comparison" });
  assert.deepEqual([await ask(), moved], [undefined, ["web"]]);
});
