import assert from "node:assert/strict";
import { setTimeout } from "node:timers/promises";
import type { LiveAgent } from "../e2e/support/live_agent.ts";
import { volumesOn } from "../e2e/support/mirrored_volumes.ts";
import type { Machine } from "./machine.ts";

/** The service that {@linkcode Notes} expects, and its volume at /data. */
export const [SERVICE, VOLUME] = ["notes/db", "notes_data"];

/** A service with a mirrored volume, and the lines and files that it has synced to it. */
export class Notes {
  readonly #confirmed: string[] = [];
  #sent = 0;
  /** Checksums of the files, taken before their data reached the volume. */
  #checksums: string[] = [];

  constructor(readonly machine: Machine, readonly mirror: LiveAgent) {}

  sh(script: string): Promise<string> {
    return this.mirror.ok("exec", SERVICE, "sh", "-c", script);
  }

  /** Waits until both copies are in sync, and returns the name of the holder. */
  holder(volume = VOLUME): Promise<string> {
    return this.machine.until("both copies are in sync", async () => {
      const { node, problem, copies = [] } =
        (await volumesOn(this.mirror)).find(({ name }) => name === volume) ?? {};
      return !problem && copies.filter(({ state }) => state === "in sync").length === 2 ? node : undefined;
    });
  }

  /** Returns the space that the machine's copy and the other one take. */
  async copySizesMib(): Promise<number[]> {
    const outputs = [
      await this.machine.run("du -sm /var/lib/hypercore/volumes/.mirrors"),
      await this.machine.onHost("du", ["-sm", `${this.mirror.dataDir}/volumes/.mirrors`]),
    ];
    return outputs.map((output) => parseInt(output));
  }

  /** Writes several files of random data at the same time, and syncs them. */
  async addFiles(): Promise<void> {
    const output = await this.sh(`for n in 1 2 3 4; do
      (head -c 2000000 /dev/urandom | tee /data/file-$n | md5sum; sync /data/file-$n) &
    done; wait`);
    this.#checksums = checksumsIn(output);
    assert.equal(this.#checksums.length, 4);
  }

  /** Adds lines before and during a fault. */
  async writeDuring(fault: () => Promise<unknown>): Promise<void> {
    let isOver = false;
    const keepWriting = async () => {
      while (!isOver) if (!await this.#write()) await setTimeout(1_000);
    };
    await Promise.all([keepWriting(), this.check().then(fault).finally(() => isOver = true)]);
  }

  /** Waits until another line is confirmed, and asserts that none is missing and the files are intact. */
  async check(): Promise<void> {
    await this.machine.until("a line is confirmed", () => this.#write());
    const confirmed = [...this.#confirmed], stored = await this.sh("cat /data/lines");
    assert.deepEqual(confirmed.filter((line) => !stored.includes(`${line}\n`)), []);
    assert.deepEqual(
      checksumsIn(await this.sh("find /data -name 'file-*' -exec md5sum {} +")),
      this.#checksums,
    );
  }

  async #write(): Promise<boolean> {
    const line = `line-${++this.#sent}`, script = `echo ${line} | dd conv=fsync >>/data/lines`;
    const { code } = await this.mirror.cli(["exec", SERVICE, "sh", "-c", script]);
    if (code === 0) this.#confirmed.push(line);
    return code === 0;
  }
}

function checksumsIn(output: string): string[] {
  return output.match(/^\w{32}/gm)?.sort() ?? [];
}
