import assert from "node:assert/strict";
import { once } from "node:events";
import { openCLibrary } from "../../../runtime/deno/c_library.ts";
import { runCommand } from "../../../runtime/lib/command.ts";
import { backUpFiles } from "./backup_pass.ts";
import { backUpDirectories } from "./directory_backup.ts";
import { RESTIC_PEAK_BYTES } from "./limits.ts";
import type { RepositoryFiles } from "./repository.ts";
import { RepositoryStore } from "./repository_store.ts";
import { Restic } from "./restic.ts";
import { ResticProcesses } from "./restic_processes.ts";

const REPOSITORY = "pg@0123456789abcdef";
const signal = new AbortController().signal;

Deno.test("a backup has the content of the moment in which its workload is paused", async () => {
  const dir = await Deno.makeTempDir({ prefix: "hc-backup-" });
  try {
    const store = new RepositoryStore(`${dir}/backups`, { reserve: 0 });
    const restic = new Restic(`${dir}/cache`);
    const files = store.files(REPOSITORY);
    const common = { repository: REPOSITORY, files, password: "secret", signal };
    await Deno.mkdir(`${dir}/pg/data`, { recursive: true });
    const counter = `${dir}/pg/data/counter`;
    const write = (text: string) => Deno.writeTextFile(counter, text);
    await write("0000");
    await Deno.symlink("/etc/hostname", `${dir}/pg/data/link`);
    using mapped = mapByte(`${dir}/pg/data/mapped`);
    await restic.run(["init"], common);

    // The counter rises by an equally long number at a time, until the pause.
    let [count, isPaused] = [0, false];
    const writer = (async () => {
      while (!isPaused) {
        await write(String(++count).padStart(4, "0"));
        await new Promise((resolve) => setTimeout(resolve, 1));
      }
    })();
    const options = { restic, destination: "nodes", isUsed: true, nowMs: Date.now, signal } as const;
    const [snapshot] = await backUpDirectories([{
      ...common,
      volume: "pg",
      dir: `${dir}/pg`,
    }], {
      ...options,
      async whilePaused(work) {
        isPaused = true;
        await writer;
        mapped.bytes[0] = 1;
        await work(signal);
        mapped.bytes[0] = 2;
      },
    });
    const names = await Array.fromAsync(files.list("snapshots"), ({ name }) => name);
    assert.deepEqual(names, [snapshot]);
    await restic.restore(snapshot, { ...common, target: `${dir}/restored` });
    assert.equal(await Deno.readTextFile(`${dir}/restored/data/counter`), String(count).padStart(4, "0"));
    assert.equal(await Deno.readLink(`${dir}/restored/data/link`), "/etc/hostname");

    // The last write to the mapped page has not changed the file's times.
    const source = { ...common, volume: "pg", dir: `${dir}/pg`, parent: snapshot };
    const next = await backUpFiles(source, options);
    assert.equal((await restic.run(["dump", "--no-lock", next, "/data/mapped"], common)).output, "\x02");

    // The node with the repository loses its cable in the pause, which has no time limit here.
    let isCut = false;
    const silence = async (signal?: AbortSignal) => void (isCut && await once(signal!, "abort"));
    const cable: RepositoryFiles = {
      ...files,
      async *list(type, signal) {
        await silence(signal);
        yield* files.list(type);
      },
      write: (file, content, signal) => silence(signal).then(() => files.write(file, content, signal)),
    };
    const whilePaused = (work: (signal: AbortSignal) => Promise<void>) => (isCut = true, work(signal));
    await assert.rejects(
      backUpDirectories([{ ...source, files: cable }], { ...options, whilePaused }),
      /Cannot back up volume "pg": the node for its backups does not respond/,
    );

    for await (const file of files.list("data")) await files.remove(file);
    await assert.rejects(
      new Restic(`${dir}/other`).run(["restore", "--no-lock", "--target", `${dir}/again`, snapshot], common),
      /Cannot run "restic restore"/,
    );
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});

Deno.test("directories take turns in the pause if memory is short, with one key derivation", async () => {
  const dir = await Deno.makeTempDir({ prefix: "hc-backup-" });
  try {
    const usage = { freeBytes: 2 * RESTIC_PEAK_BYTES, usedBytes: 0, anonymousBytes: 0, dirtyBytes: 0 };
    const seen = { running: 0, most: 0, withStoredKey: 0 };
    const restic = new Restic(`${dir}/cache`, {
      resticProcesses: new ResticProcesses({ memory: { measure: () => usage } }),
      run(request) {
        if (request.env?.RESTIC_PASSWORD === "secret") seen.withStoredKey++;
        seen.most = Math.max(seen.most, ++seen.running);
        return runCommand(request).finally(() => seen.running--);
      },
    });
    const files = new RepositoryStore(`${dir}/backups`, { reserve: 0 }).files(REPOSITORY);
    const common = { repository: REPOSITORY, files, password: "secret", signal };
    await restic.run(["init"], common);
    const keys = await Array.fromAsync(files.list("keys"));
    const sources = ["a", "b", "c"].map((volume) => ({ ...common, volume, dir: `${dir}/${volume}` }));
    for (const { dir } of sources) await Deno.mkdir(`${dir}/data`, { recursive: true });
    const writeAll = (text: string) =>
      Promise.all(
        sources.map(({ dir, volume }) => Deno.writeTextFile(`${dir}/data/file`, `${volume} ${text}`)),
      );

    const snapshots = await backUpDirectories(sources, {
      restic,
      destination: "nodes",
      isUsed: true,
      nowMs: Date.now,
      signal,
      async whilePaused(work) {
        await writeAll("paused");
        await work(signal);
        await writeAll("resumed");
      },
    });
    for (const [i, { volume }] of sources.entries()) {
      const { output } = await restic.run(["dump", "--no-lock", snapshots[i], "/data/file"], common);
      assert.equal(output, `${volume} paused`);
    }
    // Only `init` and `cat masterkey` have used the stored key.
    assert.deepEqual(seen, { running: 0, most: 2, withStoredKey: 2 });
    assert.deepEqual(await Array.fromAsync(files.list("keys")), keys);
    await assert.rejects(
      restic.run(["snapshots"], { ...common, password: "wrong" }),
      /Cannot run "restic snapshots": .*wrong password/,
    );
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});

/** Creates a file of one byte, and maps it into memory. */
function mapByte(path: string): Disposable & { bytes: Uint8Array } {
  const [O_RDWR, PROT_READ_WRITE, MAP_SHARED] = [2, 3, 1];
  Deno.writeFileSync(path, new Uint8Array(1));
  const libc = openCLibrary({
    open: { parameters: ["buffer", "i32"], result: "i32" },
    close: { parameters: ["i32"], result: "i32" },
    mmap: { parameters: ["pointer", "usize", "i32", "i32", "i32", "i64"], result: "pointer" },
    munmap: { parameters: ["pointer", "usize"], result: "i32" },
  });
  const fd = libc.symbols.open(new TextEncoder().encode(`${path}\0`), O_RDWR);
  const address = libc.symbols.mmap(null, 1n, PROT_READ_WRITE, MAP_SHARED, fd, 0n)!;
  libc.symbols.close(fd);
  return {
    bytes: new Uint8Array(Deno.UnsafePointerView.getArrayBuffer(address, 1)),
    [Symbol.dispose]() {
      libc.symbols.munmap(address, 1n);
      libc.close();
    },
  };
}
