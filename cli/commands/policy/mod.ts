/**
 * `hypercore policy`: checks policy files, shows the policy of an agent, and explains placements.
 * docs/reference/policy.md describes the format.
 */

import { type Command } from "@commander-js/extra-typings";
import type { Finish } from "../../exit.ts";
import type { Io } from "../../io.ts";
import {
  accumulated,
  clientCommand,
  collected,
  configOption,
  jsonOption,
  lazyAction,
  parsed,
} from "../../options/mod.ts";
import {
  parseEnvEntry,
  parseImageRef,
  parseMemoryMib,
  parseMilliCpus,
  parsePair,
  parsePorts,
  type PortTarget,
} from "../../parse/values.ts";

/** Adds the commands for policies. */
export function addPolicyCommands(program: Command, io: Io, finish: Finish): void {
  const policy = program.command("policy").description(
    "check and explain policies: rules for which workloads may run on which nodes",
  );
  policy.command("check").description("validate policy files; needs no running agent")
    .argument("<files...>", "policy files")
    .addOption(configOption())
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./policy.ts")).policyCheck, { io, finish }));
  clientCommand(policy, "show").description("print the cluster policy that this node's agent has loaded")
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./policy.ts")).policyShow, { io, finish }));
  clientCommand(policy, "explain")
    .description(
      "show which nodes would accept a workload and why the others would reject it, without starting it",
    )
    .argument(
      "[file]",
      "policy file, or the name of a policy in the agent's --policy-dir (default: only the cluster's policy)",
    )
    .addOption(parsed("--image-ref <ref>", "image of the workload to try", parseImageRef))
    .addOption(parsed("--image <ref>", "the same as --image-ref", parseImageRef))
    .addOption(parsed("--cpu <count>", "vCPUs of the workload to try (default: 1)", parseMilliCpus))
    .addOption(parsed("--mem <MiB>", "memory of the workload to try, in MiB (default: 512)", parseMemoryMib))
    .addOption(
      accumulated(
        "--ports <host:container,…>",
        "HTTP ports of the workload to try",
        (text, previous: Map<number, PortTarget> | undefined) => parsePorts(text, previous),
      ),
    )
    .addOption(
      collected(
        "--env <K=V>",
        "environment variable of the workload to try; policies see only its name",
        parseEnvEntry,
      ),
    )
    .addOption(collected("--label <K=V>", "label of the workload to try", parsePair))
    .option("--runtime <name>", "container runtime of the workload to try (default: runc)")
    .option("--alone", "apply only the given policy, and ignore the cluster's policy")
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./policy.ts")).policyExplain, { io, finish }));
}
