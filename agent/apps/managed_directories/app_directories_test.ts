import assert from "node:assert/strict";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { AppFoldersSchema, ServiceReleaseSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { fake } from "../../../tests/support/fake.ts";
import { MAX_DIRECTORIES } from "../../spec/directory_volumes.ts";
import { AppDirectories, type AppDirectoriesOptions, requireCurrentVolumes } from "./app_directories.ts";

const VOLUME = { type: "volume" as const, source: "shop.a" },
  BIND = { type: "bind" as const, source: "/a/b" };

/** Returns the directories of an application that has converted /a, and whose current revisions have one mount each. */
function directoriesOf(
  mounts: (typeof VOLUME | typeof BIND)[],
  { exists = true } = {},
): AppDirectories {
  const stored = create(AppFoldersSchema, {
    volumes: [{ path: "/a", volume: "shop.a" }],
  });
  const releases = mounts.map((mount) =>
    create(ServiceReleaseSchema, { service: { template: { mounts: [mount] } } })
  );
  return new AppDirectories(fake<AppDirectoriesOptions>({
    store: {
      directories: { get: () => stored },
      releases: () => releases,
      revisions: { get: () => undefined },
      rollout: () => undefined,
    },
    volumeRecords: { holders: () => exists ? [{ name: "shop.a" }] : [] },
  }));
}

function after(given: MessageInitShape<typeof AppFoldersSchema>) {
  return directoriesOf([VOLUME]).after("shop", { given: create(AppFoldersSchema, given), action: "deploy" });
}

Deno.test("a directory stays managed until its volume is removed, even if a rollout fails", () => {
  const count = (...given: Parameters<typeof directoriesOf>) =>
    directoriesOf(...given).of("shop").volumes.length;
  assert.deepEqual([count([VOLUME, BIND]), count([VOLUME], { exists: false }), count([])], [1, 1, 1]);
  assert.deepEqual([count([BIND]), count([], { exists: false })], [1, 0]);
});

Deno.test("a directory gets neither a second volume nor one of another application", () => {
  assert.throws(
    () => after({ volumes: [{ path: "/a", volume: "shop.a-2" }] }),
    /has become the volume shop\.a meanwhile/,
  );
  assert.throws(() => after({ volumes: [{ path: "/b", volume: "blog.b" }] }), /a volume of the application/);
});

Deno.test("an application has a limited number of directories", () => {
  assert.throws(
    () => after({ excluded: Array.from({ length: MAX_DIRECTORIES }, (_, at) => `/${at}`) }),
    /more than 1024/,
  );
});

Deno.test("an application cannot start on a volume that another one has migrated back to Docker", () => {
  const returned = new Map([["shop", create(AppFoldersSchema, { outdated: { shop_media: "old" } })]]);
  const deploy = (volume: string, { id }: { id: string }) =>
    requireCurrentVolumes(
      [volume],
      fake<Parameters<typeof requireCurrentVolumes>[1]>({
        own: "blog",
        store: { directories: { all: () => returned } },
        volumeRecords: { holders: () => [{ id }] },
      }),
    );
  assert.throws(() => deploy("shop_media", { id: "old" }), /"shop" has migrated this volume back to Docker/);
  deploy("shop_media", { id: "created again" });
  deploy("blog_data", { id: "old" });
});
