import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { type SavedCluster, SavedClusterSchema } from "../../../proto/gen/hypercore/v1/offsite_pb.ts";
import { fake } from "../../../tests/support/fake.ts";
import { deleteFromBackups } from "./deletion.ts";
import type { TargetRepository } from "./target_repository.ts";

Deno.test("a repeated offsite deletion leaves one description of each backup", async () => {
  const volumes = [{ id: "1", name: "shop_db" }, { id: "2", name: "wiki_db" }];
  const descriptions = new Map([["first", create(SavedClusterSchema, { volumes })]]);
  let isInterrupted = true;
  const repository = fake<TargetRepository>({
    list: () =>
      Promise.resolve(
        [...descriptions.keys()].map((id) => ({ id, tags: ["cluster", "backup=1.1", "at=1"] })),
      ),
    readCluster: (id: string) => Promise.resolve(descriptions.get(id)!),
    writeCluster: (saved: SavedCluster) => Promise.resolve(descriptions.set(crypto.randomUUID(), saved)),
    forget(ids: readonly string[]) {
      if (isInterrupted) return Promise.reject(new Error("interrupted"));
      return Promise.resolve(ids.forEach((id) => descriptions.delete(id)));
    },
    prune: () => Promise.resolve(),
  });
  const deletion = { application: "shop", volumeIds: [], keptVolumes: [], keptSecrets: [] };

  await assert.rejects(deleteFromBackups(repository, deletion), /interrupted/);
  isInterrupted = false;
  await deleteFromBackups(repository, deletion);

  const names = [...descriptions.values()].map(({ volumes }) => volumes.map(({ name }) => name));
  assert.deepEqual(names, [["wiki_db"]]);
});
