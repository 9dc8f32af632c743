/**
 * The commands for what nodes sign: their `identity`, attestations, the `proof` of a workload's resource use, and beacons.
 * `identity --offline` and `proof verify --file` need no agent,
 * and import the agent's code for keys and proofs only then.
 */

import { type Command, Option } from "@commander-js/extra-typings";
import type { Finish } from "../../exit.ts";
import type { Io } from "../../io.ts";
import {
  addLocalOptions,
  clientCommand,
  jsonOption,
  lazyAction,
  parsed,
  workloadCommand,
} from "../../options/mod.ts";
import { parsePointInTime } from "../../parse/duration.ts";
import { parseInteger, parseWorkloadId } from "../../parse/values.ts";

/** Maximum value of `--last` in `hypercore proof show`. */
const MAX_PROOFS = 4_096;

/** Adds the commands for proofs, usage and beacons. */
export function addTrustCommands(program: Command, io: Io, finish: Finish): void {
  addProofCommands(program, io, finish);
  clientCommand(program, "usage")
    .description("show the running time, CPU, memory, volumes and traffic of each application in a period")
    .argument(
      "[app]",
      "name of an application or a single workload, or a pattern such as 'shop-*' (default: all)",
    )
    .addOption(
      parsed(
        "--since <time>",
        "start of the period, as a time or as a duration ago such as 7d (default: the start of the month in UTC)",
        parsePointInTime,
      ),
    )
    .addOption(
      parsed(
        "--until <time>",
        "end of the period; both ends are rounded down to an hour (default: the end of this hour)",
        parsePointInTime,
      ),
    )
    .addOption(
      new Option("--export <file>", "write the signed records to this new file, for `proof verify`")
        .conflicts("json"),
    )
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./usage.ts")).usage, { io, finish }));
  clientCommand(program, "beacon")
    .description("show each node's beacon: the latency, price and reputation that placement policies can use")
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./beacon.ts")).beacon, { io, finish }));
}

/** Adds `identity`, with the commands for the key of this node. */
export function addIdentityCommands(parent: Command, io: Io, finish: Finish): void {
  const identity = parent.command("identity").description(
    "show or replace the key with which this node identifies itself and signs proofs",
  );
  const withFile = (name: string) =>
    clientCommand(identity, name)
      .option("--offline", "read or change the key file directly, while the agent is not running")
      .option("--identity-key <file>", "the node's key file (default: identity.key in the data directory)")
      .addOption(jsonOption());
  withFile("show").description("print the node's id and public key")
    .option("--pem", "print only the public key, in PEM format for openssl")
    .action(lazyAction(async () => (await import("./identity.ts")).identityShow, { io, finish }));
  withFile("rotate").description(
    "replace the node's key; the node keeps its id",
  )
    .action(lazyAction(async () => (await import("./identity.ts")).identityRotate, { io, finish }));
}

/** Adds the command `attest`, which asks a node for a signed statement and verifies it. */
export function addAttestCommand(parent: Command, io: Io, finish: Finish): void {
  const types = ["node-identity", "state-hash", "workload"] as const;
  addLocalOptions(parent.command("attest")).description(
    "ask a node for a signed statement about its identity, its state or a workload, and verify the signature",
  )
    .argument("[node]", "node name or id (default with --workload: the workload's node)")
    .addOption(
      new Option("--type <type>", "what the statement is about (default: node-identity)").choices(types),
    )
    .addOption(
      parsed("--workload <id>", "id or name of the workload that the statement is about", parseWorkloadId),
    )
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./attest.ts")).attest, { io, finish }));
}

function addProofCommands(program: Command, io: Io, finish: Finish): void {
  const proof = program.command("proof").description(
    "show, verify and export proofs: signed records of a workload's resource use",
  );
  const ofWorkload = (name: string) => workloadCommand(proof, name).addOption(jsonOption());
  ofWorkload("show").description("show the newest signed record (proof) of a workload's resource use")
    .addOption(
      parsed(
        "-n, --last <count>",
        "show this many of the newest proofs",
        (text) => parseInteger(text, 1, MAX_PROOFS),
      ),
    )
    .action(lazyAction(async () => (await import("./proof.ts")).proofShow, { io, finish }));
  ofWorkload("verify").description(
    "verify the proofs of all runs of a workload or service, or an exported file given by its path",
  )
    .option(
      "--file <file>",
      "verify this file from `proof export` or `usage --export`; needs no running agent",
    )
    .option(
      "--public-key <key>",
      "for a file: public key of the node that you trust, in base64 or as a PEM file",
    )
    .option("--node-id <ids>", "for a file: ids of the nodes that you trust, separated by commas")
    .option("--hash <hash>", "fail unless one of the proofs has this hash")
    .action(lazyAction(async () => (await import("./proof.ts")).proofVerify, { io, finish }));
  ofWorkload("export").description(
    "print the proofs of all runs of a workload or service, for verification elsewhere",
  )
    .option("-o, --output <file>", "write to this new file instead of standard output")
    .action(lazyAction(async () => (await import("./proof.ts")).proofExport, { io, finish }));
}
