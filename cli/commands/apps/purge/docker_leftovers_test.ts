import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { type DockerRemains, DockerRemainsSchema } from "../../../../proto/gen/hypercore/v1/inventory_pb.ts";
import type { DockerContainer, DockerVolume } from "../docker_engine/engine.ts";
import { dockerContainer, dockerVolume } from "../docker_engine/testing.ts";
import { containersUsing, findDockerLeftovers } from "./docker_leftovers.ts";

/** Docker's state after the migration of the project "shop", with a real directory for its volume. */
class Migrated {
  readonly directory = Deno.makeTempDirSync();
  readonly data = dockerVolume("shop_data", { project: "shop", Mountpoint: this.directory });
  readonly volumes: DockerVolume[] = [this.data];
  readonly containers: DockerContainer[] = [{
    ...dockerContainer("shop-db-1", { "/data": this.data }),
    State: { Running: false, Paused: false, StartedAt: "2020-01-01T00:00:00Z" },
    NetworkSettings: { Networks: { "moved-to-hypercore": {} } },
  }];
  hasDockerBlock = true;
  migration: DockerRemains | undefined = create(DockerRemainsSchema, {
    migratedAtMs: Date.now() + 1_000,
    copiedVolumes: ["shop_data"],
  });

  /** Returns the names of the containers and volumes that a purge deletes. */
  async deleted(): Promise<string[]> {
    const { containers, volumes } = await findDockerLeftovers("shop", { ...this, state: this });
    return [...containers, ...volumes].map(({ name }) => name);
  }

  [Symbol.dispose](): void {
    Deno.removeSync(this.directory, { recursive: true });
  }
}

const CASES: [name: string, change: (docker: Migrated) => unknown, deleted: string[]][] = [
  ["deletes the blocked containers and their volumes", () => {}, ["shop-db-1", "shop_data"]],
  ["deletes a copied volume whose container was pruned", (docker) => docker.containers.pop(), ["shop_data"]],
  [
    "deletes an anonymous volume of a blocked container",
    (docker) => {
      const anonymous = dockerVolume("1", { Mountpoint: docker.directory });
      docker.volumes.push(anonymous);
      docker.containers[0].Mounts.push(...dockerContainer("shop-db-1", { "/cache": anonymous }).Mounts);
    },
    ["shop-db-1", "shop_data", "1".repeat(64)],
  ],
  ["keeps a project that was never migrated", (docker) => docker.migration = undefined, []],
  ["keeps a project that was migrated back", (docker) => docker.migration!.isMigratedBack = true, []],
  ["keeps a project whose block was lifted", (docker) => docker.hasDockerBlock = false, []],
  [
    "keeps a project that Docker ran before it was blocked again",
    (docker) => docker.containers[0].State.StartedAt = new Date(Date.now() + 60_000).toISOString(),
    [],
  ],
  ["keeps a volume that has changed since", (docker) => docker.migration!.migratedAtMs -= 60_000, [
    "shop-db-1",
  ]],
  ["keeps a volume whose files it cannot see", (docker) => docker.data.Mountpoint += "/missing", [
    "shop-db-1",
  ]],
  ["keeps a shared volume", (docker) => docker.migration!.sharedVolumes.push("shop_data"), ["shop-db-1"]],
  [
    "keeps a volume that another project mounts",
    (docker) => docker.containers.push(dockerContainer("wiki-web-1", { "/data": docker.data })),
    ["shop-db-1"],
  ],
  [
    "keeps another project's volume that the application's record names as copied",
    (docker) => {
      docker.volumes.push(dockerVolume("wiki_data", { project: "wiki", Mountpoint: docker.directory }));
      docker.migration!.copiedVolumes.push("wiki_data");
    },
    ["shop-db-1", "shop_data"],
  ],
  [
    "keeps a volume that the migration did not copy",
    (docker) => docker.volumes.push({ ...docker.data, Name: "shop_other" }),
    ["shop-db-1", "shop_data"],
  ],
];

for (const [name, change, deleted] of CASES) {
  Deno.test(`in Docker, a purge ${name}`, async () => {
    using docker = new Migrated();
    change(docker);
    assert.deepEqual(await docker.deleted(), deleted);
  });
}

Deno.test("the stopped containers of the application's own project do not use its managed directory", () => {
  const sources = {
    "shop-web-1": "/srv/shop",
    "proxy-web-1": "/srv/shop/static",
    "other-web-1": "/srv/shop-v2",
  };
  const containers = Object.entries(sources).map(([name, Source]): DockerContainer => ({
    ...dockerContainer(name),
    State: { Running: false, Paused: false, StartedAt: "" },
    Mounts: [{ Type: "bind", Source, Destination: "/data", RW: false }],
  }));
  assert.deepEqual(containersUsing("/srv/shop", { application: "shop", containers }), ["proxy-web-1"]);
});
