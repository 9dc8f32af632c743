import { ClusterService } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { apiError, CALL_TIMEOUT_MS, connectApi } from "../../client/mod.ts";
import { exitCode } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { type WorkloadJson, workloadsJson } from "../../output/json.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { formatAge, formatTable, terminalWidth } from "../../output/mod.ts";
import { portsText, restartsText, statusText } from "./workload_text.ts";

/** Runs `hypercore list`. Prints the workloads of all nodes. */
export async function list(options: ClientOptions & { json?: true; quiet?: true }, io: Io): Promise<number> {
  const api = connectApi(options, io);
  const { states } = await api.client(ClusterService).list({}, { timeoutMs: CALL_TIMEOUT_MS }).catch(
    (error) => {
      throw apiError("Cannot list workloads", api, error);
    },
  );
  const workloads = workloadsJson(states);
  if (options.json) {
    await io.out(`${JSON.stringify(workloads, null, 2)}\n`);
  } else if (options.quiet) {
    await io.out(workloads.map(({ id }) => `${id}\n`).join(""));
  } else {
    const now = Date.now();
    const images = imageNames(workloads);
    await io.out(formatTable(
      ["ID", "NAME", "IMAGE", "NODE", "STATUS", "PORTS", "RESTARTS", "AGE", "URL"],
      workloads.map((each, i) => [
        each.id,
        each.name,
        images[i],
        each.node,
        statusText(each),
        portsText(each),
        restartsText(each),
        each.createdAt === undefined ? "" : formatAge(now - Date.parse(each.createdAt)),
        each.url,
      ]),
      { width: terminalWidth(io), optional: ["URL", "AGE", "RESTARTS", "IMAGE", "PORTS"] },
    ));
  }
  return exitCode.ok;
}

/**
 * Returns the image column of the table, one name per workload. If workloads run different versions of an image, a short digest is
 * appended to its name.
 */
function imageNames(workloads: readonly Pick<WorkloadJson, "image" | "imageDigest">[]): string[] {
  const versions = new Map<string, Set<string>>();
  for (const { image, imageDigest } of workloads) {
    if (imageDigest !== "") versions.set(image, (versions.get(image) ?? new Set()).add(imageDigest));
  }
  return workloads.map(({ image, imageDigest }) => {
    const isAmbiguous = imageDigest !== "" && versions.get(image)!.size > 1;
    return isAmbiguous ? `${image}@${imageDigest.slice("sha256:".length).slice(0, 12)}` : image;
  });
}
