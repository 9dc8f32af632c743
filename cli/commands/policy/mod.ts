/**
 * `hypercore policy`: checks policy files, shows the policy of an agent, and explains placements.
 * policy_file.ts reads the value of `--policy`, also for `spawn` and `run`.
 * docs/reference/policy.md describes the format.
 */

import { type Command, Option } from "@commander-js/extra-typings";
import type { Finish } from "../../exit.ts";
import type { Io } from "../../io.ts";
import {
  accumulated,
  clientCommand,
  collected,
  configOption,
  jsonOption,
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
  const policy = program.command("policy").description("check policies, and explain placements");
  policy.command("check").description("check policy files, without an agent")
    .argument("<files...>", "policy files")
    .addOption(configOption())
    .addOption(jsonOption())
    .action(async (files, options) => {
      const { policyCheck } = await import("./policy.ts");
      finish(await policyCheck(files, options, io));
    });
  clientCommand(policy, "show").description("print the policy of the agent")
    .addOption(jsonOption())
    .action(async (options) => {
      const { policyShow } = await import("./policy.ts");
      finish(await policyShow(options, io));
    });
  clientCommand(policy, "explain")
    .description("show which nodes would run a workload, and why others refuse; start nothing")
    .argument(
      "[file]",
      "policy file, or the name of a policy on the agent (default: only the cluster's policy)",
    )
    .addOption(parsed("--image-ref <ref>", "image", parseImageRef))
    .addOption(parsed("--image <ref>", "the same as --image-ref", parseImageRef))
    .addOption(parsed("--cpu <count>", "vCPUs (default: 1)", parseMilliCpus))
    .addOption(parsed("--mem <MiB>", "memory (default: 512)", parseMemoryMib))
    .addOption(
      accumulated(
        "--ports <host:container,…>",
        "host ports",
        (text, previous: Map<number, PortTarget> | undefined) => parsePorts(text, previous),
      ),
    )
    .addOption(collected("--env <K=V>", "environment variable; only its name matters", parseEnvEntry))
    .addOption(collected("--label <K=V>", "label", parsePair))
    .addOption(new Option("--runtime <name>", "runtime (default: runc)"))
    .addOption(new Option("--alone", "ignore the cluster's policy"))
    .addOption(jsonOption())
    .action(async (file, options) => {
      const { policyExplain } = await import("./policy.ts");
      finish(await policyExplain(file, options, io));
    });
}
