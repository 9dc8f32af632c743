import { Allowlist } from "../../runtime/access/allowlist.ts";
import { MemoryBlockStore } from "../../runtime/mirror/testing/memory_store.ts";
import type { LayerAccess } from "../../runtime/oci/layered_fs.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import type { MountCalls } from "../../runtime/userns/mount_calls.ts";
import { ContainerMounts } from "../../runtime/volumes/container_mounts.ts";
import { DirectoryMounts } from "../../runtime/volumes/directory_mounts.ts";
import { VolumeStore } from "../../runtime/volumes/mod.ts";
import { removeWithMounts } from "../support/containerd.ts";
import { fake } from "../support/fake.ts";
import { startNodes, type TestNode } from "./nodes.ts";

/** Test nodes whose containers run no process, but have their mounts prepared by the real code. */
export interface MountingNodes extends AsyncDisposable {
  nodes: TestNode[];
  /** A temporary folder for projects. */
  dir: string;
  /** Listeners for new containers, by image. `source` is the path that is mounted at /data; undefined for a sent copy, or nothing. */
  onCreate: Map<string, (container: { id: string; source?: string }) => void>;
}

export async function startMountingNodes(names: string[]): Promise<MountingNodes> {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(
    await Deno.realPath(await Deno.makeTempDir()),
    removeWithMounts,
  );
  const stores = new Set<MemoryBlockStore>(), onCreate: MountingNodes["onCreate"] = new Map();
  stack.defer(async () => {
    for (const store of stores) for (const id of await store.active()) await store.abort(id);
  });
  const { nodes } = stack.use(
    await startNodes(names, () => ({
      isEnrolled: true,
      cluster: { key: new Uint8Array(32).fill(1), profile: "lan" },
      parts: { blocks: new MemoryBlockStore(stores) },
    })),
  );
  for (const { engine, dataDir } of nodes) {
    const volumesDir = `${dataDir}/volumes`, allowlist = new Allowlist({ dataDir });
    const folders = new DirectoryMounts({ volumesDir, allowlist, calls: fake<MountCalls>({}) });
    const preparer = new ContainerMounts(new VolumeStore(volumesDir), {
      folders,
      layerFiles: fake<LayerAccess>({}),
    });
    const create = engine.create.bind(engine), attach = engine.attach.bind(engine);
    engine.onExec = withoutShell();
    engine.create = async (container, options) => {
      const { mounts } = await preparer.prepare({ container, declared: [], snapshot: [] });
      const source = mounts.find(({ destination }) => destination === "/data")?.source;
      onCreate.get(container.image)?.({ id: container.id, source });
      return await create(container, options);
    };
    // The job of `run` ends at once.
    engine.attach = (id, options) => attach(id, options).finally(() => engine.exit(id, 0));
  }
  const owned = stack.move();
  return { nodes, dir, onCreate, [Symbol.asyncDispose]: () => owned.disposeAsync() };
}
