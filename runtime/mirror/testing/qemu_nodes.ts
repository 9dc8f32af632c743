import { readdirSync } from "node:fs";
import { loopDevices, TestDisk } from "../../../tests/support/disk.ts";
import { TestHost } from "../../../tests/support/host.ts";
import { inNetwork } from "../../../tests/support/local_request.ts";
import { makeStateDir } from "../../../tests/support/state_dir.ts";
import { type PathName, storageDaemonDir } from "../../../tests/support/storage_daemon.ts";
import { DEADLINE_MS } from "../../../tests/support/until.ts";
import { directories } from "../../lib/files.ts";
import { silentLog } from "../../lib/log.ts";
import { run } from "../context.ts";
import { DAEMON_PROGRAM } from "../daemon.ts";
import { type BlockStoreOptions, QemuBlockStore } from "../mod.ts";
import { StoreNode } from "./store_node.ts";

/**
 * Creates test nodes with one volume copy each. The first node is connected to all others. `paths` selects
 * the QEMU of each node, by default the machine's. Needs root.
 */
export async function copyNodes(
  count: number,
  { hasOwnDisks, paths }: { hasOwnDisks: boolean; paths?: readonly PathName[] },
): Promise<CopyNode[] & AsyncDisposable> {
  await using stack = new AsyncDisposableStack();
  const nodes: CopyNode[] = [];
  for (let index = 0; index < count; index++) {
    const dir = stack.adopt(await makeStateDir("hc-copy-"), (dir) => Deno.remove(dir, { recursive: true }));
    const disk = hasOwnDisks ? stack.use(await TestDisk.create({ sizeBytes: 128 << 20 })) : undefined;
    const host = stack.use(await TestHost.create());
    const address = index === 0 ? "10.9.1.1" : `10.9.${index}.2`;
    const link = index === 0
      ? undefined
      : await host.connect(nodes[0].host, { address, peerAddress: `10.9.${index}.1` });
    const daemonProgram = paths && `${await storageDaemonDir(paths[index])}/${DAEMON_PROGRAM}`;
    const site = { dir, disk, host, address, cable: link?.interface, daemonProgram };
    nodes.push(stack.use(new CopyNode(`copy${index}`, site)));
  }
  const kept = stack.move();
  return Object.assign(nodes, { [Symbol.asyncDispose]: () => kept.disposeAsync() });
}

/** Triggers an ext4 error in the only mounted copy below a directory. */
export async function raiseError(dir: string): Promise<void> {
  await Deno.writeTextFile(`/sys/fs/ext4/${loopDevices(dir)[0]}/trigger_fs_error`, "test");
}

interface Site {
  dir: string;
  disk?: TestDisk;
  host: TestHost;
  address: string;
  cable?: string;
  daemonProgram?: string;
}

/** A node whose daemons run in a network namespace. */
export class CopyNode extends StoreNode implements AsyncDisposable {
  readonly host: TestHost;
  store: QemuBlockStore;

  constructor(id: string, readonly site: Site) {
    super(id, site);
    this.host = site.host;
    this.store = this.#newStore();
  }

  /** Path of the FUSE file behind the volume's loop device. */
  get device(): string {
    return `${this.site.dir}/mirrors/${this.id}/device`;
  }

  /**
   * Returns the number of bytes that this test node has received over its link to the first node of the test.
   */
  async receivedBytes(): Promise<number> {
    const { stdout } = await this.host.run("ip", "-json", "-statistics", "link", "show", this.site.cable!);
    return JSON.parse(stdout)[0].stats64.rx.bytes;
  }

  /** Simulates a restart of the agent, which loses all state in its memory. */
  restartAgent(options?: Partial<BlockStoreOptions>): void {
    this.store[Symbol.dispose]();
    this.store = this.#newStore(options);
  }

  /** Sends a signal to a daemon. */
  async kill(daemon: "front" | "back" | "export", signal: Deno.Signal = "SIGKILL"): Promise<void> {
    Deno.kill(await this.pid(daemon), signal);
  }

  async pid(daemon: "front" | "back" | "export"): Promise<number> {
    const parent = `${this.site.dir}/mirrors/${this.id}`;
    const dir = `${parent}/${(await directories(parent)).find((name) => name.startsWith(daemon))}`;
    const file = readdirSync(dir).find((name) => name.startsWith("pid-"));
    return parseInt(await Deno.readTextFile(`${dir}/${file}`));
  }

  async snapshot(): Promise<() => Promise<void>> {
    await run(["cp", this.image, `${this.image}.snapshot`]);
    return async () => {
      await this.store.abort(this.id);
      await Deno.rename(`${this.image}.snapshot`, this.image);
    };
  }

  async assertEqualTo(other: this): Promise<void> {
    await run(["cmp", this.image, other.image]);
    await run(["e2fsck", "-f", "-n", this.image]);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    using store = this.store;
    await store.abort(this.id);
  }

  #newStore(options?: Partial<BlockStoreOptions>): QemuBlockStore {
    return new QemuBlockStore({
      stateDir: this.site.dir,
      log: silentLog,
      daemonProgram: this.site.daemonProgram,
      inNetwork: (create) => inNetwork(this.host, create),
      checkpointMs: 1_000,
      heartbeatMs: 200,
      hangMs: 1_000,
      stepMs: DEADLINE_MS,
      ...options,
    });
  }
}
