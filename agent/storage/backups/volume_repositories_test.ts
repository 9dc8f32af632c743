import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { type Backup, BackupCatalogSchema, BackupSchema } from "../../../proto/gen/hypercore/v1/backup_pb.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { fake } from "../../../tests/support/fake.ts";
import { DEFAULT_BACKUPS } from "../../spec/backup_plan.ts";
import type { RepositoryFiles } from "./repository.ts";
import { type CatalogChange, RepositoryStore } from "./repository_store.ts";
import {
  type OpenRepository,
  VolumeRepositories,
  type VolumeRepositoriesOptions,
} from "./volume_repositories.ts";

const REPOSITORY = "pg@0123456789abcdef";

Deno.test("a node loses its backups to another one only if its disk is full", async () => {
  const dir = await Deno.makeTempDir({ prefix: "hc-repository-" });
  try {
    const { signal } = new AbortController();
    const volume = { id: "pg", name: "pg", createdAtMs: 1, workload: "", target: "" };
    const full = new RepositoryStore(dir, { reserve: 1 });
    let files: Pick<RepositoryFiles, "list" | "write"> = {
      list: async function* () {},
      write: () => Promise.reject(cannot("reach node", "exhausted", "too many calls")),
    };
    const repositories = new VolumeRepositories(fake<VolumeRepositoriesOptions>({
      nodeId: "n1",
      core: {
        lockManagers: () => ["n2", "n3"],
        nodes: () => ["n1", "n2", "n3"].map((id) => ({ id, name: id, life: "live" })),
      },
      repositoryNodes: { files: () => files, catalogs: () => Promise.resolve([]) },
      backupRecords: { key: () => ({ repository: REPOSITORY, password: "" }), places: () => [] },
      restic: { run: () => Promise.resolve({ isComplete: true, snapshots: [] }) },
      nowMs: () => 10,
      log: silentLog,
    }));
    const open = () => repositories.open(volume, DEFAULT_BACKUPS, signal);
    const fail = async () => {
      const { files, places: [{ nodeId }] } = await open();
      const config = { type: "config", name: "", size: 1 } as const;
      await assert.rejects(files.write(config, ReadableStream.from([new Uint8Array(1)])), /^RuntimeError/);
      return nodeId;
    };
    assert.equal(await fail(), "n2");
    files = full.files(REPOSITORY);
    assert.equal(await fail(), "n2");
    assert.equal(await fail(), "n3");
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});

Deno.test("the next backup goes to another node, and forgets only the backups on a revoked one", async () => {
  const places = new Set(["n2"]);
  let isRevoked = false;
  const repositories = new VolumeRepositories(fake<VolumeRepositoriesOptions>({
    nodeId: "n1",
    core: {
      lockManagers: () => ["n3"],
      nodes: () => ["n1", "n3"].map((id) => ({ id, name: id, life: "live" })),
    },
    enrolled: { isDenied: () => isRevoked },
    repositoryNodes: { files: () => ({ list: async function* () {} }) },
    backupRecords: {
      key: () => ({ repository: REPOSITORY, password: "" }),
      places: () => Array.from(places, (nodeId) => ({ volume: "pg", nodeId, nodeName: nodeId })),
      removePlace: ({ nodeId }: { nodeId: string }) => Promise.resolve(void places.delete(nodeId)),
    },
    restic: { run: () => Promise.resolve({ isComplete: true, snapshots: [] }) },
    nowMs: () => 10,
    log: silentLog,
  }));
  const volume = { id: "pg", name: "pg", createdAtMs: 1, workload: "", target: "" };
  const open = () => repositories.open(volume, DEFAULT_BACKUPS, new AbortController().signal);
  const chosen = async () => (await open()).places.map(({ nodeId }) => nodeId);
  assert.deepEqual([await chosen(), [...places]], [["n3"], ["n2"]]);
  isRevoked = true;
  assert.deepEqual([await chosen(), [...places]], [["n3"], []]);
});

Deno.test("backups on a node that was replaced while it was away are kept until they expire", async () => {
  const backup = (atMs: number) => {
    return create(BackupSchema, { snapshot: `${atMs}`, atMs: BigInt(atMs) });
  };
  const catalogOf = (backups: Backup[]) =>
    create(BackupCatalogSchema, { repository: REPOSITORY, backups, prunedAtMs: 1n });
  const stored = new Map([["n2", catalogOf([backup(1), backup(2)])], ["n3", catalogOf([backup(3)])]]);
  const repositories = new VolumeRepositories(fake<VolumeRepositoriesOptions>({
    repositoryNodes: {
      catalogs: (nodeId: string) => Promise.resolve([stored.get(nodeId)!]),
      change(nodeId: string, { added, removed }: CatalogChange) {
        const kept = stored.get(nodeId)!.backups.filter(({ snapshot }) => !removed?.includes(snapshot));
        stored.set(nodeId, catalogOf([...kept, added ?? []].flat()));
        return Promise.resolve(stored.get(nodeId)!);
      },
      remove: (nodeId: string) => Promise.resolve(void stored.delete(nodeId)),
    },
    backupRecords: { addPlace: () => Promise.resolve(), removePlace: () => Promise.resolve() },
    nowMs: () => 10,
    log: silentLog,
  }));
  for (const atMs of [4, 5]) {
    assert.deepEqual([...stored.keys()], ["n2", "n3"]);
    const open = fake<OpenRepository>({
      repository: REPOSITORY,
      volume: { id: "pg", name: "pg", createdAtMs: 1, workload: "", target: "" },
      places: [{ volume: "pg", nodeId: "n3", nodeName: "n3" }],
      surplus: ["n2"],
      catalog: stored.get("n3"),
    });
    const { signal } = new AbortController();
    await repositories.add(open, { snapshot: `${atMs}`, mount: "", atMs, volumes: ["pg"], signal });
    await repositories.complete(open, { keep: 3, keepDaily: 0, removed: [], signal });
  }
  assert.deepEqual([...stored.keys()], ["n3"]);
});
