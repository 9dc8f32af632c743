import { replacedText } from "../../../spec/home/replaced_mounts.ts";
import type { Finding } from "./finding.ts";
import { ownerOf } from "./findings.ts";
import type { Snapshot } from "./snapshot.ts";

/**
 * Returns a warning for each mount whose source was replaced while its workload was running. Requires the
 * nodes' probe results.
 */
export function mountFindings({ nodes, workloads }: Pick<Snapshot, "nodes" | "workloads">): Finding[] {
  const findings = workloads.flatMap((workload) => {
    const node = nodes.get(workload.nodeId ?? "");
    const own = node?.probe?.replacedMounts.filter(({ workloadId }) => workloadId === workload.state.id) ??
      [];
    const service = workload.request.replica?.service;
    const command = service ? '"hypercore up" in its directory' : `"hypercore restart ${workload.name}"`;
    return own.map(({ mount }): Finding => ({
      status: "warning",
      topic: "mount",
      subject: ownerOf(workload).subject,
      aspect: `${node!.name} ${service ?? ""}:${mount!.target}`,
      text: `${service ?? "it"} on ${node!.name} ${replacedText(mount!)}`,
      remedy: mount!.cause === "unmounted"
        ? `mount that file system on ${node!.name} again before anything restarts`
        : `${command} switches to the files that are there now`,
    }));
  });
  // The replicas of a service on one node share a finding.
  return [...new Map(findings.map((each) => [`${each.subject} ${each.aspect}`, each])).values()];
}
