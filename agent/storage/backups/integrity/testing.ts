import { randomBytes } from "node:crypto";
import { create } from "@bufbuild/protobuf";
import { BackupDamageSchema, BackupSchema } from "../../../../proto/gen/hypercore/v1/backup_pb.ts";
import { silentLog } from "../../../../runtime/lib/log.ts";
import { fake } from "../../../../tests/support/fake.ts";
import { backUpFiles } from "../backup_pass.ts";
import type { BackupPlace } from "../backup_records.ts";
import type { FileName, FileType, RepositoryFiles } from "../repository.ts";
import { mirrorRepository, RepositoryStore } from "../repository_store.ts";
import { Restic } from "../restic.ts";
import { READ_EVERY_MS } from "./schedule.ts";
import { Scrubber, type ScrubberOptions } from "./scrubber.ts";

const repository = "pg@0123456789abcdef";
const KEY = { repository, password: "password" };
const { signal } = new AbortController();

/**
 * A test volume on node n1, with a real restic repository on n2. {@linkcode mirror} copies the repository to
 * n3.
 */
export class ScrubbedVolume implements Disposable {
  readonly dir = Deno.makeTempDirSync({ prefix: "hc-scrub-" });
  /** Directory of the repository on n2. */
  readonly root = `${this.dir}/n2/${repository}`;
  readonly places: BackupPlace[] = [{ volume: "pg", nodeId: "n2", nodeName: "n2" }];
  /** Names of the volumes for which the scrubber has requested an immediate backup. */
  readonly expedited: string[] = [];
  /** Called for each read over the network. A test can make it throw to fail the read. */
  onRead = (_file: FileName) => {};
  #days = 0;
  readonly #restic = new Restic(`${this.dir}/cache`);
  readonly #scrubber = new Scrubber(fake<ScrubberOptions>({
    nodeId: "n1",
    core: { nodes: () => ["n2", "n3"].map((id) => ({ id, life: "live" })) },
    volumeRecords: { get: () => ({ name: "pg", holder: "n1" }) },
    backupRecords: {
      key: () => KEY,
      places: () => this.places,
      setDamage(place, change) {
        place.damage = change(place.damage ?? create(BackupDamageSchema));
        return Promise.resolve();
      },
    },
    repositoryNodes: {
      files: (node) => this.#files(node),
      change: (node, change) => this.#store(node).change(repository, change),
      readBack: (node, options) =>
        this.#store(node).readBack(repository, { ...options, nowMs: this.#nowMs() }),
    },
    backups: {
      betweenBackups: <T>(_name: string, { work }: { work: (signal: AbortSignal) => Promise<T> }) =>
        work(signal),
      expedite: (names) => void this.expedited.push(...names),
    },
    restic: this.#restic,
    nowMs: () => this.#nowMs(),
    log: silentLog,
  }));

  /** Replaces the volume's files with `texts`, and backs it up. Returns the id of the snapshot. */
  async backUp(texts: Record<string, string>): Promise<string> {
    const dir = await Deno.makeTempDir({ dir: this.dir });
    await Deno.mkdir(`${dir}/data`);
    for (const [name, text] of Object.entries(texts)) await Deno.writeTextFile(`${dir}/data/${name}`, text);
    const run = { ...KEY, files: this.#files("n2") };
    if ((await this.paths("keys")).length === 0) await this.#restic.run(["init"], run);
    const snapshot = await backUpFiles({ ...run, volume: "pg", dir }, { restic: this.#restic, signal });
    const added = create(BackupSchema, { snapshot, atMs: BigInt(this.#nowMs()) });
    await this.#store("n2").change(repository, { added });
    await this.#scrubber.afterBackup("pg", signal);
    return snapshot;
  }

  async mirror(): Promise<void> {
    const catalog = await this.#store("n2").catalog(repository);
    await mirrorRepository(this.#store("n3"), { catalog, files: this.#files("n2") }, signal);
    this.places[1] ??= { volume: "pg", nodeId: "n3", nodeName: "n3" };
  }

  /** Advances the simulated clock by `days`, and runs a scrub round. */
  async scrubAfter(days: number): Promise<void> {
    this.#days += days;
    await this.#scrubber.round();
  }

  /** Returns the ids of the restic snapshots that the test node n2 has marked as lost. */
  async lost(): Promise<string[]> {
    return (await this.#store("n2").catalog(repository)).lost.map(({ snapshot }) => snapshot);
  }

  /** Runs restic, without a cache, on the backup repository of the test node n2. Returns restic's output. */
  async restic(...args: string[]): Promise<string> {
    return (await this.#restic.run([...args, "--no-cache", "--no-lock"], {
      ...KEY,
      files: this.#files("n2"),
    })).output;
  }

  /** Returns the paths of the repository files of one type on n2, largest first. */
  async paths(type: FileType): Promise<string[]> {
    const files = (await Array.fromAsync(this.#files("n2").list(type))).sort((a, b) => b.size - a.size);
    return files.map(({ name }) =>
      `${this.root}/${type}/${type === "data" ? `${name.slice(0, 2)}/` : ""}${name}`
    );
  }

  [Symbol.dispose](): void {
    Deno.removeSync(this.dir, { recursive: true });
  }

  #files(node: string): RepositoryFiles {
    const files = this.#store(node).files(repository);
    return {
      ...files,
      read: (file, range) => {
        this.onRead(file);
        return files.read(file, range);
      },
    };
  }

  #store(node: string): RepositoryStore {
    return new RepositoryStore(`${this.dir}/${node}`, { reserve: 0 });
  }

  #nowMs(): number {
    return Date.now() + this.#days * READ_EVERY_MS;
  }
}

/**
 * Returns a large random text. If a test backs it up together with small files, the middle of restic's pack
 * file falls within this text.
 */
export function largeText(): string {
  return randomBytes(10_000).toString("hex");
}

/** Changes a bit in the middle of a file. */
export async function flipBit(path: string): Promise<void> {
  const bytes = await Deno.readFile(path);
  bytes[bytes.length >> 1] ^= 1;
  await Deno.writeFile(path, bytes);
}
