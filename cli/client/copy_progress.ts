import { VolumeService } from "../../proto/gen/hypercore/v1/volume_pb.ts";
import { sleep } from "../../runtime/lib/async.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";
import type { Io } from "../io.ts";
import { formatBytes, formatLines } from "../output/mod.ts";
import type { Api } from "./mod.ts";

/** Interval of the reports, milliseconds. */
const REPORT_MS = 3_000;

/**
 * Until disposal, prints how far the copies of mirrored volumes have caught up, if standard error is a terminal. It covers all volumes
 * that the caller may list, because those of a node take turns.
 */
export function showCopyProgress(
  api: Pick<Api, "client">,
  io: Pick<Io, "err" | "stderrIsTerminal">,
): AsyncDisposable {
  const ended = new AbortController(), { signal } = ended;
  const report = async () => {
    while (io.stderrIsTerminal) {
      await sleep(REPORT_MS, signal);
      const { volumes } = await api.client(VolumeService).list({}, { signal });
      const lines = volumes.flatMap(({ name, copies }) =>
        copies.filter(({ totalBytes }) => totalBytes > 0).map(({ node, progress, totalBytes }) =>
          `${name}  copying  ${node}  ${formatBytes(Math.round(progress * totalBytes))} of ${
            formatBytes(totalBytes)
          }`
        )
      );
      if (lines.length > 0) await io.err(formatLines(lines));
    }
  };
  const reporting = report().catch(async (error) => {
    if (!signal.aborted) await io.err(formatLines([`warning: cannot show the progress: ${reasonOf(error)}`]));
  });
  return {
    async [Symbol.asyncDispose]() {
      ended.abort();
      await reporting;
    },
  };
}
