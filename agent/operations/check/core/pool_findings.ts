import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { someOf } from "../../../../runtime/lib/wording/repeats.ts";
import type { ClusterCore } from "../../../cluster/core/cluster_core.ts";
import type { PoolRecords } from "../../../scheduling/pools/pool_records.ts";
import { problemsOf } from "../../../scheduling/pools/pool_states.ts";
import { explained, type Finding } from "./finding.ts";

/** Returns a finding for each pool that an eligible node cannot fill, or for which no node is eligible. */
export function poolFindings(
  pools: Pick<PoolRecords, "list">,
  core: Pick<ClusterCore, "nodes">,
): Finding[] {
  return pools.list().flatMap(({ name }): Finding | [] => {
    const all = problemsOf(name, core);
    const faults = all.filter(({ kind }) => kind !== "excluded");
    const agents = core.nodes().filter(({ life, kind }) => life === "live" && kind === "hypercore");
    const problems = faults.length > 0 || all.length < agents.length ? faults : all;
    if (problems.length === 0) return [];
    const [{ kind, reason }] = problems;
    const nodes = someOf(problems.filter((each) => each.reason === reason).map(({ node }) => node));
    const remedy = {
      full: "delete sandboxes, raise the limit, add a node, or spawn the pool with a smaller size",
      failing: "correct the pool's image or flags, and spawn it again",
      excluded: `make a node eligible, or run "${commandLine`hypercore stop ${name}`}"`,
    }[kind];
    return {
      status: "warning",
      topic: "pool",
      subject: name,
      ...explained(`it cannot fill on ${nodes}`, reason),
      remedy,
    };
  });
}
