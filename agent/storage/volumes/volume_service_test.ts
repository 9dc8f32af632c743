import assert from "node:assert/strict";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { type CallOptions, createContextValues, type HandlerContext } from "@connectrpc/connect";
import {
  ListVolumesRequestSchema,
  RemoveVolumeRequestSchema,
  VolumeService,
} from "../../../proto/gen/hypercore/v1/volume_pb.ts";
import { fake, fakeClients } from "../../../tests/support/fake.ts";
import { listBackups } from "../backups/repository_nodes.ts";
import { NO_TIMEOUT } from "../../cluster/peer/client.ts";
import { PEER_LIMITS } from "../../cluster/peer/limits.ts";
import { volumeScene } from "./testing.ts";
import {
  clusterVolumes,
  type ClusterVolumesOptions,
  localVolumes,
  type LocalVolumesOptions,
  MAX_ARCHIVES,
} from "./volume_service.ts";

const context = fake<HandlerContext>({ signal: new AbortController().signal, values: { get() {} } });

/** Returns the volume service of a cluster in which each of the other nodes has a volume and its backup. */
function scene(nodes: number) {
  const names = Array.from({ length: nodes }, (_, i) => `n${i}`);
  const deadlines: (number | undefined)[] = [];
  let calls = 0;
  const core = {
    nodes: () => names.map((id) => ({ id, name: id, life: "live", kind: "hypercore" } as const)),
  };
  const stored = fake<Parameters<typeof listBackups>[0]>({
    core,
    backupRecords: { places: () => names.map((nodeId) => ({ nodeId, volume: `v-${nodeId}` })) },
    repositoryNodes: {
      async catalogs(id: string) {
        if (++calls > PEER_LIMITS.openPeers) throw new Error("calls to too many nodes are under way");
        await Promise.resolve();
        calls--;
        return [{ repository: `v-${id}@1`, backups: [{ atMs: 1n }] }];
      },
    },
  });
  const volumes = clusterVolumes(
    {} as never,
    fake<ClusterVolumesOptions>({
      coveredFolders: () => [],
      offsiteTimes: () => undefined,
      core,
      network: {
        client: fakeClients(VolumeService, (id) => ({
          list: () =>
            Promise.resolve({ volumes: [{ id: `v-${id}`, name: `v-${id}`, node: id, nodeId: id }] }),
          remove(_request: unknown, { timeoutMs }: CallOptions) {
            deadlines.push(timeoutMs);
            return Promise.resolve({});
          },
        })),
      },
      volumeRecords: { holders: () => [], registers: () => [] },
      backups: { list: (wanted: { signal: AbortSignal }) => listBackups(stored, wanted) },
    }),
  );
  return { volumes, deadlines };
}

Deno.test("the list of volumes has the backups on more nodes than a node can have connections", async () => {
  const { volumes } = scene(2 * PEER_LIMITS.openPeers);
  const list = await volumes.list(create(ListVolumesRequestSchema), context);
  assert.deepEqual(list.volumes!.filter(({ backups }) => backups!.length !== 1), []);
});

Deno.test("the removal of a volume on another node takes as long as it needs", async () => {
  const { volumes, deadlines } = scene(1);
  await volumes.remove(create(RemoveVolumeRequestSchema, { name: "v-n0" }), context);
  assert.deepEqual(deadlines, [NO_TIMEOUT]);
});

Deno.test("a node exports and imports a limited number of volumes at the same time", async () => {
  const archives = localVolumes({} as LocalVolumesOptions);
  const ended = Promise.withResolvers<IteratorResult<never>>();
  const requests = { [Symbol.asyncIterator]: () => ({ next: () => ended.promise }) };
  const { signal } = new AbortController();
  const context = { signal, values: createContextValues(), requestHeader: new Headers() } as HandlerContext;
  const open = async () => void await archives.import(requests, context);
  const waiting = Array.from({ length: MAX_ARCHIVES }, open);
  await assert.rejects(open(), { code: "exhausted" });
  ended.resolve({ done: true, value: undefined });
  for (const each of waiting) await assert.rejects(each, /no name was given/);
  await assert.rejects(open(), /no name was given/);
});

Deno.test("a volume is listed although a node takes it over after its answer", async () => {
  let nodeId = "dead";
  const list = () => {
    nodeId = "mirror";
    return Promise.resolve({ volumes: [] });
  };
  const volumes = clusterVolumes(
    {} as never,
    fake<ClusterVolumesOptions>({
      coveredFolders: () => [],
      offsiteTimes: () => undefined,
      core: { nodes: () => [{ id: "mirror", life: "live", kind: "hypercore" }] },
      network: { client: fakeClients(VolumeService, () => ({ list })) },
      volumeRecords: { get() {}, holders: () => [{ id: "v", nodeId, createdAtMs: 0, restoredAtMs: 0 }] },
      backups: { list: () => Promise.resolve(new Map()) },
    }),
  );
  const listed = await volumes.list(create(ListVolumesRequestSchema), context);
  assert.deepEqual(listed.volumes?.map(({ problem }) => problem), [
    "it has just moved to another node; list it again",
  ]);
});

Deno.test("the volume of a managed directory stays if its home ends during the removal", async () => {
  await using at = await volumeScene();
  const { volumes, store, registers: { records } } = await at.start("n1");
  const name = "shop_data";
  const fill = (dir: string) => Deno.mkdir(`${dir}/data/rows`, { recursive: true });
  await volumes.create(name, { workload: "", target: "", fill });
  const core = {
    nodes: () => [{ id: "n1", name: "n1", life: "live" as const, kind: "hypercore", isSelf: false }],
  };
  const local = localVolumes({
    nodeId: "n1",
    nodeName: "n1",
    core,
    volumes,
    volumeRecords: records,
    manager: { volumes: volumes.list.bind(volumes), removeVolume: (name: string) => volumes.remove(name) },
  } as unknown as LocalVolumesOptions);
  // The called node still knows a home node, which the volume's primary no longer does.
  let directories = [{ volume: name, path: "/srv/shop/data" }];
  const called = clusterVolumes(
    {} as never,
    fake<ClusterVolumesOptions>({
      coveredFolders: () => directories,
      offsiteTimes: () => undefined,
      core,
      network: {
        client: fakeClients(VolumeService, () => ({
          list: async (request: MessageInitShape<typeof ListVolumesRequestSchema>) =>
            await local.list(create(ListVolumesRequestSchema, request), context),
          remove: async (request: MessageInitShape<typeof RemoveVolumeRequestSchema>) =>
            await local.remove(create(RemoveVolumeRequestSchema, request), context),
        })),
      },
      volumeRecords: { holders: () => [], registers: () => [], homes: { ofVolumes: () => ({ node: "n1" }) } },
      backups: { list: () => Promise.resolve(new Map()) },
    }),
  );
  const remove = async () => await called.remove(create(RemoveVolumeRequestSchema, { name }), context);
  await assert.rejects(remove(), /it is a managed directory; mount it with "hypercore checkout/);
  assert((await Deno.stat(`${store.dataPath(name)}/rows`)).isDirectory);

  directories = [];
  await remove();
  assert.equal(await store.get(name), undefined);
});
