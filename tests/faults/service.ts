import type { ListedVolume } from "../e2e/support/mirrored_volumes.ts";
import { DATA, IMAGE as POSTGRES_IMAGE } from "../e2e/support/postgres_table.ts";
import { until } from "../support/until.ts";
import type { Placement } from "./availability.ts";
import { DATABASE_COMMAND } from "./database_image.ts";
import type { History, Write } from "./history.ts";
import { IMAGE } from "./machines.ts";
import { inSync } from "./mirrors/copies.ts";
import { nodeIndex } from "./model.ts";

/** What an owner chooses for a volume. Two copies without a minimum get a spare. */
export interface Copies {
  copies: number;
  minCopies?: number;
}

/** Two copies, of which one suffices for a write. */
export const WITHOUT_SPARE: Copies = { copies: 2, minCopies: 1 };

/** How a service keeps its data. */
export interface Storage extends Copies {
  /** Names of its volumes in the Compose file. It shares the second one with another service. */
  folders: readonly string[];
  /** Whether its volume has no size, once all nodes are upgraded. */
  grows?: boolean;
  /** Whether it confirms writes without syncing them. */
  neverSyncs?: boolean;
}

const [ONE, TWO] = [["data"], ["data", "copy"]];
const STORAGE = {
  "plain": { folders: ONE, copies: 1 },
  "plain-group": { folders: TWO, copies: 1 },
  "postgres": { folders: ONE, copies: 2 },
  "three": { folders: ONE, copies: 3, minCopies: 2, grows: true },
  "group": { folders: TWO, ...WITHOUT_SPARE },
  "uploads": { folders: ONE, copies: 3, minCopies: 2, neverSyncs: true },
  "web": { folders: [], copies: 1 },
} satisfies Record<string, Storage>;

/** Name of a service's application. All but PostgreSQL run the small database, and `web` does so without data, as two replicas. */
export type ServiceName = keyof typeof STORAGE;
export const SERVICE_NAMES = Object.keys(STORAGE) as ServiceName[];

/** The definition of PostgreSQL in a Compose file, without image and volumes. */
export const POSTGRES = {
  command: ["min_wal_size=32MB", "max_wal_size=32MB", "checkpoint_timeout=30s", "shared_buffers=16MB"]
    .map((setting) => `--${setting}`),
  mem_limit: "512m",
  ports: ["5432:5432"],
};
const FIRST_PORT = 9_001;
/** Checks are rare once a workload is healthy, because each costs more CPU time than a hundred writes. */
const CHECK_TIMES = { interval: "1m", timeout: "1m", start_period: "1m", start_interval: "1s" };

/** A process that clients write to. */
export interface Replica {
  id: string;
  node: number;
  /** Absent until it has answered. */
  process?: string;
}

/** An application with one service that clients write to, and what is known of it. */
export class Service {
  readonly storage: Storage;
  readonly volumes: readonly string[];
  /** Port of the small database. */
  readonly port: number;
  /** Size of a mirrored volume. */
  readonly size: string;
  readonly history: History;
  /** Outcome of the latest write through each node. */
  readonly outcomes: (Write | string | undefined)[] = [];
  /** Whether the operator may have stopped or removed it in this round. Only then it need not return by itself. */
  mayBeOff = true;
  /** Whether an operation of this round may have ended it, or changed its copies. */
  isOperated = true;
  /** Whether the test has killed its process in this round. */
  isKilled = false;
  /** Names of the nodes that were listed with its volumes in this round. */
  readonly holders = new Set<string>();
  /** Time since which all checks have found it where the nodes report it, milliseconds since the epoch. */
  agreedMs?: number;
  /** Ids of the application's workloads when it was last seen. */
  ids: readonly string[] = [];
  /** Its replicas when it was last seen. */
  replicas: readonly Replica[] = [];
  /** Its replicas before this round. */
  formerReplicas: readonly Replica[] = [];
  /** Its volumes before this round. */
  listedVolumes: readonly ListedVolume[] = [];
  #version = 0;

  /** `writes` is the list to which its clients add. */
  constructor(readonly name: ServiceName, writes: Write[] = []) {
    this.storage = STORAGE[name];
    this.volumes = this.storage.folders.map((directory) => `${name}_${directory}`);
    this.port = FIRST_PORT + SERVICE_NAMES.indexOf(name);
    this.size = name === "postgres" ? "384m" : "32m";
    this.history = { writes, announcements: [], restores: [], removals: [] };
    if (this.storage.neverSyncs) this.history.unsynced = { lags: [] };
  }

  /** Index of its first replica's node when it was last seen. */
  get node(): number {
    return this.replicas[0]?.node ?? 0;
  }

  /** Returns its own volumes among the listed ones. */
  select<T extends { name: string; node: string }>(listed: readonly T[]): T[] {
    return listed.filter(({ name, node }) => node && this.volumes.includes(name));
  }

  /** Returns where it can run according to a list of volumes, by default the one before this round. */
  placement(members: readonly number[], listed = this.listedVolumes): Placement {
    const own = this.select(listed);
    const has = (node: number, volume: ListedVolume) =>
      volume.copies?.length ? inSync(volume).includes(node) : nodeIndex(volume.node) === node;
    return {
      node: own.length > 0 ? nodeIndex(own[0].node) : this.node,
      copies: members.filter((node) => own.every((volume) => has(node, volume))),
      minCopies: Math.max(1, ...own.map(({ minCopies = 1 }) => minCopies)),
    };
  }

  /** Reports whether it has confirmed a write that was sent after a time, milliseconds since the epoch. */
  hasAnswered(sinceMs: number): boolean {
    return this.history.writes.findLast(({ sentMs }) => sentMs > sinceMs) !== undefined;
  }

  /** Waits until it confirms a write that is sent after the call. */
  async nextAnswer(): Promise<void> {
    const sinceMs = Date.now();
    await until(`${this.name} answers`, () => this.hasAnswered(sinceMs));
  }

  /** Writes the Compose file of a new version, and returns the command that deploys it. */
  deploy(dir: string, { isBroken = false }): string[] {
    const { folders, copies, minCopies, grows, neverSyncs } = this.storage;
    const db = {
      ...this.#definition(),
      restart: "always",
      ...isBroken && { entrypoint: ["false"] },
      environment: { VERSION: `${++this.#version}`, ...neverSyncs && { NEVER_SYNCS: "1" } },
    };
    const reader = {
      image: IMAGE,
      volumes: ["copy:/www:ro"],
      mem_limit: "64m",
      command: ["/bin/start"],
      restart: "always",
      healthcheck: { ...CHECK_TIMES, test: "true" },
    };
    const services = { db, ...folders.length > 1 && { reader } };
    const mirrored = {
      "x-hypercore": {
        copies,
        size: grows ? undefined : this.size,
        min_copies: minCopies,
      },
    };
    const volumes = Object.fromEntries(folders.map((directory) => [directory, copies > 1 ? mirrored : {}]));
    const file = `${dir}/${this.name}-${this.#version}.yaml`;
    Deno.writeTextFileSync(file, JSON.stringify({ services, volumes }));
    // Without a home, volumes move only when a round asks for it.
    return ["deploy", "--yes", "--no-in-place", "--file", file, "--project-name", this.name];
  }

  #definition(): object {
    const { folders } = this.storage;
    if (this.name === "postgres") {
      const healthcheck = { ...CHECK_TIMES, test: "psql -c 'select 1'" };
      return { ...POSTGRES, image: POSTGRES_IMAGE, volumes: [`data:${DATA}`], healthcheck };
    }
    const order = this.#version % 2 === 0 ? "start-first" : "stop-first";
    return {
      image: IMAGE,
      command: [...DATABASE_COMMAND, ...folders.map((directory) => `/${directory}`)],
      ports: [{ published: this.port, target: 8080, app_protocol: "http" }],
      volumes: folders.map((directory) => `${directory}:/${directory}`),
      mem_limit: "64m",
      healthcheck: { ...CHECK_TIMES, test: "wget -qO- http://127.0.0.1:8080/" },
      ...folders.length > 0
        ? {
          "x-hypercore": {
            backup: { every: this.name === "plain-group" ? "4m" : "15m", stores: 2 },
          },
        }
        : {
          deploy: { replicas: 2, update_config: { parallelism: 1, delay: "1s", order } },
        },
    };
  }
}
