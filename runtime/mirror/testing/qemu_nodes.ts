import { readdirSync } from "node:fs";
import { loopDevices, TestDisk } from "../../../tests/support/disk.ts";
import { TestHost } from "../../../tests/support/host.ts";
import { inNetwork } from "../../../tests/support/local_request.ts";
import { makeStateDir } from "../../../tests/support/state_dir.ts";
import { DEADLINE_MS } from "../../../tests/support/until.ts";
import { directories } from "../../lib/files.ts";
import { silentLog } from "../../lib/log.ts";
import type { BlockCopy, PassOptions, Peer } from "../contract.ts";
import { type BlockStoreOptions, QemuBlockStore } from "../mod.ts";

/** Options of a pass without limits. */
export const FULL_SPEED: PassOptions = { bytesPerSecond: Infinity, signal: new AbortController().signal };

/** Nodes with one copy each. The first is connected to all others. Needs root. */
export async function copyNodes(
  count: number,
  { hasOwnDisks }: { hasOwnDisks: boolean },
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
    nodes.push(stack.use(new CopyNode(`copy${index}`, { dir, disk, host, address, cable: link?.interface })));
  }
  const kept = stack.move();
  return Object.assign(nodes, { [Symbol.asyncDispose]: () => kept.disposeAsync() });
}

/** Has the kernel act as after an error in the file system of the only mounted copy below a directory. */
export async function raiseError(dir: string): Promise<void> {
  await Deno.writeTextFile(`/sys/fs/ext4/${loopDevices(dir)[0]}/trigger_fs_error`, "test");
}

interface Site {
  dir: string;
  disk?: TestDisk;
  host: TestHost;
  address: string;
  cable?: string;
}

/** A node whose daemons run in a network namespace. As a {@linkcode Peer}, it is called directly. */
export class CopyNode implements Peer, AsyncDisposable {
  readonly host: TestHost;
  readonly image: string;
  /** Where {@linkcode mount} shows the volume's files. */
  readonly data: string;
  /** What it has been asked for as a peer. */
  asked = { writtenBytes: 0, checksums: 0 };
  /** Address from which its exports accept connections; by default the other end of its first cable. */
  holderHost: string;
  store: QemuBlockStore;

  constructor(readonly id: string, readonly site: Site) {
    this.host = site.host;
    this.holderHost = site.address.replace(/\d$/, (last) => last === "1" ? "2" : "1");
    this.image = `${site.disk?.path ?? site.dir}/image`;
    this.data = `${site.dir}/data`;
    this.store = this.#newStore();
  }

  get copy(): BlockCopy {
    return this.store.copy(this.id, this.image);
  }

  /** The front end's file. */
  get device(): string {
    return `${this.site.dir}/mirrors/${this.id}/device`;
  }

  async mount(peers: readonly Peer[]): Promise<void> {
    await this.copy.holder.mount(peers, { mountId: crypto.randomUUID(), epoch: 1 });
    await this.copy.holder.bind(this.data);
  }

  /** Forgets all that is in the agent's memory. */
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

  open: Peer["open"] = async (request) => {
    const host = this.site.address;
    return { host, port: await this.copy.mirror.open(request, { host, holderHost: this.holderHost }) };
  };

  checksums: Peer["checksums"] = (range) => {
    this.asked.checksums++;
    return this.copy.mirror.checksums(range);
  };

  inspect: Peer["inspect"] = () => this.copy.mirror.inspect();

  read: Peer["read"] = (request) => this.copy.mirror.read(request);

  write: Peer["write"] = (request) => {
    this.asked.writtenBytes += request.data.length;
    return this.copy.mirror.write(request);
  };

  async [Symbol.asyncDispose](): Promise<void> {
    using store = this.store;
    await store.abort(this.id);
  }

  #newStore(options?: Partial<BlockStoreOptions>): QemuBlockStore {
    return new QemuBlockStore({
      stateDir: this.site.dir,
      log: silentLog,
      inNetwork: (create) => inNetwork(this.host, create),
      checkpointMs: 1_000,
      hangMs: 1_000,
      stepMs: DEADLINE_MS,
      ...options,
    });
  }
}
