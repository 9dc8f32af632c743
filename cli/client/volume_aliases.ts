import { ConnectError } from "@connectrpc/connect";
import { replicaName } from "../../agent/spec/replica_name.ts";
import { ClusterService } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { VolumeService } from "../../proto/gen/hypercore/v1/volume_pb.ts";
import type { Io } from "../io.ts";
import type { ClientOptions } from "../options/mod.ts";
import { pathAlias, storedVolumeName } from "../../agent/spec/volume_alias.ts";
import { connectApi } from "./mod.ts";

/** A stored name, and the suffix of data that was set aside. Not within a path, which must stay valid. */
const STORED =
  /(?<![\w./-])(slot-[0-9a-f]{24}-[0-9a-f]{8})(?:-((?:diverged-)?\d{8}-\d{6}[\w-]*))?(?![\w/-]|\.\w)/g;

/** The name of a volume that has one path to itself, if it ends with a hash. */
const HASHED = /(?<![\w./-])[a-z0-9-]+\.[\w-]*-[0-9a-f]{8}(?:-\d\d?)?(?![\w/-]|\.\w)/g;

/** Short, because output waits for a lookup, and the stored name will do. */
const LOOKUP = { timeoutMs: 3_000 };

/** Finds the aliases of volumes (agent/spec/volume_alias.ts). An alias is only used for the name that it leads back to. */
export class VolumeAliases {
  readonly #options: ClientOptions;
  readonly #io: Io;
  /** By stored name; undefined if a lookup has found none. */
  readonly #aliases = new Map<string, string | undefined>();

  /** `candidates` are texts that may be aliases, and so save a lookup. */
  constructor(candidates: readonly string[], { options, io }: { options: ClientOptions; io: Io }) {
    this.#options = options;
    this.#io = io;
    for (const text of candidates) this.#add(text.split("@")[0]);
  }

  /** Replaces the stored names in a text by their aliases. Asks the agent about new names, and leaves those that have none. */
  async replaceIn(text: string): Promise<string> {
    const unknown = () =>
      Array.from(text.matchAll(STORED), ([, name]) => name).filter((name) => !this.#aliases.has(name));
    if (unknown().length > 0) await this.readWorkloads();
    if (unknown().length > 0) await this.#readVolumes();
    for (const name of unknown()) this.#aliases.set(name, undefined);
    return (await this.#withPaths(text)).replace(STORED, (whole, name: string, suffix?: string) => {
      const alias = this.#aliases.get(name);
      return alias === undefined ? whole : suffix === undefined ? alias : `${alias}@${suffix}`;
    });
  }

  /** Learns the aliases of the volumes that replicas mount now, also on unreachable nodes. */
  async readWorkloads(): Promise<void> {
    const client = connectApi(this.#options, this.#io).client(ClusterService);
    const answer = await client.list({}, LOOKUP).catch(ignoreFailedCall);
    for (const { sourceRequest } of answer?.states.flatMap(({ workloads }) => workloads) ?? []) {
      if (sourceRequest?.replica === undefined) continue;
      for (const { target } of sourceRequest.mounts) {
        this.#add(`${replicaName(sourceRequest.replica)}:${target}`);
      }
    }
  }

  async #withPaths(text: string): Promise<string> {
    const unknown = (text.match(HASHED) ?? []).filter((name) => !this.#aliases.has(name));
    for (const name of unknown) this.#aliases.set(name, undefined);
    if (unknown.length > 0) await this.#readVolumes();
    return text.replace(HASHED, (name) => this.#aliases.get(name) ?? name);
  }

  async #readVolumes(): Promise<void> {
    const client = connectApi(this.#options, this.#io).client(VolumeService);
    const answer = await client.list({}, LOOKUP).catch(ignoreFailedCall);
    for (const { workload, target } of answer?.volumes ?? []) this.#add(`${workload}:${target}`);
    for (const [alias, same] of Map.groupBy(answer?.volumes.flatMap(({ paths }) => paths) ?? [], pathAlias)) {
      // Advised commands must work as they are printed.
      if (same.length === 1 && /^[\w./-]+$/.test(same[0].path)) this.#aliases.set(same[0].volume, alias);
    }
  }

  #add(alias: string): void {
    const name = storedVolumeName(alias);
    if (name !== alias) this.#aliases.set(name, alias);
  }
}

/** A lookup must not fail the command. A token with a scope, for one, cannot list volumes. */
function ignoreFailedCall(error: unknown): undefined {
  if (!(error instanceof ConnectError)) throw error;
}
