import assert from "node:assert/strict";
import { silentLog } from "../../../runtime/lib/log.ts";
import { TAG } from "../../cluster/core/tags.ts";
import { decodeLosses, MAX_FORCED_UNMOUNTS, type WriteLosses } from "./core/write_losses.ts";
import { WriteLossLog } from "./write_loss_log.ts";

/** A machine whose state directory is empty after each boot. */
class Machine implements Disposable {
  readonly #dataDir = Deno.makeTempDirSync();
  #stateDir = Deno.makeTempDirSync({ dir: this.#dataDir });

  startAgent(): Promise<WriteLossLog> {
    return WriteLossLog.open({ dataDir: this.#dataDir, stateDir: this.#stateDir }, silentLog);
  }

  boot(): Promise<WriteLossLog> {
    this.#stateDir = Deno.makeTempDirSync({ dir: this.#dataDir });
    return this.startAgent();
  }

  [Symbol.dispose](): void {
    Deno.removeSync(this.#dataDir, { recursive: true });
  }
}

function published({ tags }: WriteLossLog): WriteLosses {
  return decodeLosses(tags[TAG.writeLosses]);
}

Deno.test("only a boot without a clean shutdown counts as a failure", async () => {
  using machine = new Machine();
  assert.deepEqual((await machine.boot()).tags, {});
  const restarted = await machine.startAgent();
  assert.deepEqual(restarted.tags, {});
  await restarted.noteShutdown();
  assert.deepEqual((await machine.boot()).tags, {});

  const afterCrash = published(await machine.boot());
  assert(afterCrash.failedAtMs > 0);
  assert.deepEqual(published(await machine.startAgent()), afterCrash);
});

Deno.test("the latest forced unmounts are remembered after a shutdown", async () => {
  using machine = new Machine();
  const log = await machine.boot();
  const ids = Array.from({ length: MAX_FORCED_UNMOUNTS + 1 }, (_, index) => `v${index}`);
  for (const id of [...ids, "v5"]) void log.noteForcedUnmount(id);
  await log.noteShutdown();
  const { forced } = published(await machine.boot());
  assert.deepEqual([...forced.keys()], [...ids.slice(1).filter((id) => id !== "v5"), "v5"]);
});

Deno.test("the malformed parts of a node's published failures are skipped", () => {
  assert.deepEqual(decodeLosses("soon,a=1e9,b,c=7,,d=-1"), { failedAtMs: 0, forced: new Map([["c", 7]]) });
});
