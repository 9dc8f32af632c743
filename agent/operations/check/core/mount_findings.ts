import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { replacedText } from "../../../spec/home/replaced_mounts.ts";
import type { Finding } from "./finding.ts";
import { ownerOf } from "./owner_findings.ts";
import type { Snapshot } from "./snapshot.ts";

/**
 * Returns a warning for each mount whose source was replaced on the host while its workload was running. Such
 * mounts are known only if the nodes were probed. Also warns about each service that has tried to change
 * something through the read-only Docker socket, about edited files that other nodes would not get, and about outdated secrets.
 */
export function mountFindings({ nodes, workloads }: Pick<Snapshot, "nodes" | "workloads">): Finding[] {
  const findings = workloads.flatMap((workload) => {
    const node = nodes.get(workload.nodeId ?? "");
    const own = node?.probe?.replacedMounts.filter(({ workloadId }) => workloadId === workload.state.id) ??
      [];
    const service = workload.request.replica?.service;
    const command = service
      ? '"hypercore up" in its directory'
      : `"${commandLine`hypercore restart ${workload.name}`}"`;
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
  findings.push(...workloads.filter(({ state }) => state.hasWrittenToSocket).map(socketFinding));
  findings.push(...workloads.filter(({ state }) => state.copyProblem !== "").map(outdatedCopyFinding));
  findings.push(...workloads.filter(({ hasOutdatedSecret }) => hasOutdatedSecret).map(secretFinding));
  // Report a problem only once for all replicas of a service on the same node.
  return [...new Map(findings.map((each) => [`${each.subject} ${each.aspect}`, each])).values()];
}

function outdatedCopyFinding(workload: Snapshot["workloads"][number]): Finding {
  const service = workload.request.replica?.service;
  return {
    status: "warning",
    topic: "mount",
    subject: ownerOf(workload).subject,
    aspect: `${service} stored-copy`,
    text:
      `a failover would give ${service} older files, because the edits of its mounted files are not stored. ` +
      workload.state.copyProblem,
    remedy: "remove that cause; the agent keeps trying to store the edits",
  };
}

function secretFinding(workload: Snapshot["workloads"][number]): Finding {
  const { replica } = workload.request;
  const name = replica ? `${replica.application}/${replica.service}` : workload.name;
  return {
    status: "warning",
    topic: "mount",
    subject: ownerOf(workload).subject,
    aspect: `${name} secret`,
    text: `${replica?.service ?? "it"} runs with an earlier value of a secret`,
    remedy: `${
      replica ? '"hypercore up" or ' : ""
    }"${commandLine`hypercore restart ${name}`}" applies the new one`,
  };
}

function socketFinding(workload: Snapshot["workloads"][number]): Finding {
  const service = workload.request.replica?.service;
  return {
    status: "warning",
    topic: "mount",
    subject: ownerOf(workload).subject,
    aspect: `${service} docker-socket`,
    text: `${service} tried to change containers through Docker's socket, which is read-only`,
    remedy: 'update images with "hypercore deploy --pull", manage containers with "hypercore dashboard", ' +
      'and give a CI runner its own Docker engine in a service with "runtime: vm" and "privileged: true"',
  };
}
