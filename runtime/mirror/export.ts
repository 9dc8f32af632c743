import { randomInt } from "node:crypto";
import { isIP } from "node:net";
import { reasonOf, RuntimeError } from "../lib/errors.ts";
import { ignoreMissing, syncFile } from "../lib/files.ts";
import { Semaphore } from "../lib/locks.ts";
import type { CopyContext } from "./context.ts";
import {
  BLOCK_BYTES,
  type BlockRange,
  type BlockWrite,
  type ExportRequest,
  MAX_CHECKSUM_BLOCKS,
  MAX_WRITE_BLOCKS,
  type Mirror,
} from "./contract.ts";
import { Daemon, faultReason } from "./daemon.ts";
import { checkSize, type Image } from "./image.ts";
import { MIRROR_PORTS } from "./requirements.ts";

/**
 * A mirror's NBD export. Each back end of the holder gets a daemon and a key of its own, so that neither a delayed write of a former
 * one arrives, nor a holder reconnects to a mirror that has forgotten writes.
 */
export class MirrorExport implements Mirror {
  readonly #image: Image;
  readonly #daemon: Daemon;
  readonly #isHeld: () => boolean;
  readonly #turn = new Semaphore(1);
  /** Whether the daemon is being replaced, so that its end is no failure. */
  #isOpening = false;

  /** `isHeld` reports whether this node has the copy mounted, or is about to. */
  constructor(context: CopyContext, { image, isHeld }: { image: Image; isHeld: () => boolean }) {
    this.#image = image;
    this.#isHeld = isHeld;
    this.#daemon = new Daemon(context, "export");
  }

  open({ key, sizeBytes, isContinued }: ExportRequest, host: string): Promise<number> {
    return this.#turn.run(async () => {
      checkSize(sizeBytes);
      if (!/^[0-9a-f]{64}$/.test(key) || isIP(host) === 0) {
        throw refusal("invalid", "the key or address is invalid");
      }
      if (this.#isHeld()) throw refusal("precondition", "it is mounted");
      // Opened before the daemon ends, so that the sync reports also a failure that only the daemon has seen.
      using file = await Deno.open(this.#image.path);
      if (isContinued) await this.#requireOpen();
      this.#isOpening = true;
      try {
        await this.#daemon.remove();
        // QEMU ignores a flush until it has written something itself.
        await file.sync();
        if (sizeBytes !== (await file.stat()).size) await this.#image.resize(sizeBytes);
        return await this.#listen(key, host);
      } finally {
        this.#isOpening = false;
      }
    });
  }

  async checksums({ first, count }: BlockRange): Promise<Uint8Array> {
    if (!(count >= 1 && count <= MAX_CHECKSUM_BLOCKS)) {
      throw refusal("invalid", "the number of blocks is invalid");
    }
    await this.#requireBlocks([first, first + count - 1]);
    return await this.#image.checksums({ first, count });
  }

  write({ key, blocks, data }: BlockWrite): Promise<void> {
    return this.#turn.run(async () => {
      if (blocks.length > MAX_WRITE_BLOCKS || data.length !== blocks.length * BLOCK_BYTES) {
        throw refusal("invalid", "the number of blocks is invalid");
      }
      await this.#requireBlocks(blocks);
      await this.#requireOpen();
      if (!await this.#daemon.hasKey("tls", key)) throw refusal("precondition", "its export has another key");
      await this.#image.write(blocks, data);
    });
  }

  async close(): Promise<void> {
    await this.abort();
    await syncFile(this.#image.path).catch(ignoreMissing);
  }

  /** Ends the export without a sync. */
  abort(): Promise<void> {
    return this.#turn.run(() => this.#daemon.remove());
  }

  async state(): ReturnType<Mirror["state"]> {
    const isRunning = await this.#daemon.process() !== undefined;
    if (this.#isOpening) return { kind: "open" };
    if (!this.#daemon.wasStarted) return { kind: "closed" };
    const fault = this.#daemon.fault();
    if (fault !== undefined) return { kind: "failed", reason: faultReason(fault) };
    return isRunning ? { kind: "open" } : { kind: "failed", reason: "its daemon has ended" };
  }

  async #listen(key: string, host: string): Promise<number> {
    const { first, last } = MIRROR_PORTS, count = last - first + 1, start = randomInt(count);
    for (let tried = 0; tried < count; tried++) {
      const port = first + (start + tried) % count;
      try {
        await this.#daemon.start([
          ["object", await this.#daemon.credentials("tls", { key, endpoint: "server" })],
          ["blockdev", this.#image.blockdev],
          // One connection at a time, so that the writes of a broken one cannot follow those of its successor.
          ["nbd-server", {
            addr: { type: "inet", host, port: String(port) },
            "tls-creds": "tls",
            "max-connections": 1,
          }],
          ["export", { type: "nbd", id: "disk", "node-name": "disk", writable: true }],
        ], { stopsOnError: true });
        await this.#daemon.disableNagle();
        return port;
      } catch (error) {
        if (!/Address already in use/.test(reasonOf(error))) throw error;
      }
    }
    throw refusal("exhausted", `the ports ${first} to ${last} are in use`);
  }

  async #requireOpen(): Promise<void> {
    const state = await this.state();
    if (state.kind !== "open") {
      throw refusal("precondition", state.kind === "failed" ? state.reason : "its export is closed");
    }
  }

  async #requireBlocks(blocks: readonly number[]): Promise<void> {
    const count = await this.#image.sizeBytes() / BLOCK_BYTES;
    if (!blocks.every((block) => Number.isInteger(block) && block >= 0 && block < count)) {
      throw refusal("invalid", "a block is outside of it");
    }
  }
}

function refusal(code: RuntimeError["code"], reason: string): RuntimeError {
  return new RuntimeError(code, `Cannot mirror to this copy: ${reason}`);
}
