import { sleep } from "../lib/async.ts";
import { cannot, isDiskFull } from "../lib/errors.ts";
import type { Monitor } from "./qmp.ts";

const POLL_MS = 5;

/** Writes an empty qcow2 image to `file`, which is the name or description of a block node. Throws `exhausted` or `failed`. */
export async function formatOverlay(
  monitor: Monitor,
  { file, sizeBytes }: { file: string | object; sizeBytes: number },
): Promise<void> {
  await monitor.execute("blockdev-create", {
    "job-id": "format",
    options: { driver: "qcow2", file, size: sizeBytes },
  });
  for (;; await sleep(POLL_MS)) {
    const [{ status, error }] = await monitor.execute<{ status: string; error?: string }[]>("query-jobs");
    if (error !== undefined) {
      throw cannot("create an overlay", isDiskFull(error) ? "exhausted" : "failed", error);
    }
    if (status === "concluded") break;
  }
  await monitor.execute("job-dismiss", { id: "format" });
}
