/**
 * The commands for what nodes sign: their `identity`, attestations, the `proof` of a workload's resource use, and beacons.
 * `identity --offline` and `proof verify --file` need no agent,
 * and import the agent's code for keys and proofs only then.
 */

import { type Command, Option } from "@commander-js/extra-typings";
import type { Finish } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { addLocalOptions, clientCommand, jsonOption, parsed, workloadCommand } from "../../options/mod.ts";
import { parseInteger, parseWorkloadId } from "../../parse/values.ts";

/** Maximum value of `--last` in `hypercore proof show`. */
const MAX_PROOFS = 4_096;

/** Adds the commands for proofs and beacons. */
export function addTrustCommands(program: Command, io: Io, finish: Finish): void {
  addProofCommands(program, io, finish);
  clientCommand(program, "beacon")
    .description("print measurements, prices and reputation of the nodes")
    .addOption(jsonOption())
    .action(async (options) => {
      const { beacon } = await import("./beacon.ts");
      finish(await beacon(options, io));
    });
}

/** Adds `identity`, with the commands for the key of this node. */
export function addIdentityCommands(parent: Command, io: Io, finish: Finish): void {
  const identity = parent.command("identity").description("show or rotate the key of this node");
  const withFile = (name: string) =>
    clientCommand(identity, name)
      .option("--offline", "use the key file directly, while no agent is running")
      .addOption(new Option("--identity-key <file>", "the file (default: identity.key in the data dir)"))
      .addOption(jsonOption());
  withFile("show").description("print the node's id and public key")
    .option("--pem", "print only the public key, for openssl")
    .action(async (options) => {
      const { identityShow } = await import("./identity.ts");
      finish(await identityShow(options, io));
    });
  withFile("rotate").description(
    "replace the node's key; its id stays",
  )
    .action(async (options) => {
      const { identityRotate } = await import("./identity.ts");
      finish(await identityRotate(options, io));
    });
}

/** Adds `attest`. */
export function addAttestCommand(parent: Command, io: Io, finish: Finish): void {
  const types = ["node-identity", "state-hash", "workload"] as const;
  addLocalOptions(parent.command("attest")).description(
    "request a signed statement from a node and verify it",
  )
    .argument("[node]", "node name or id (default with --workload: the workload's node)")
    .addOption(new Option("--type <type>", "kind of statement (default: node-identity)").choices(types))
    .addOption(parsed("--workload <id>", "workload to attest, by id or name", parseWorkloadId))
    .addOption(jsonOption())
    .action(async (node, options) => {
      const { attest } = await import("./attest.ts");
      finish(await attest(node, options, io));
    });
}

function addProofCommands(program: Command, io: Io, finish: Finish): void {
  const proof = program.command("proof").description("show, verify and export proofs of resource use");
  const ofWorkload = (name: string) => workloadCommand(proof, name).addOption(jsonOption());
  ofWorkload("show").description("print the newest proof of a workload")
    .addOption(
      parsed("-n, --last <count>", "number of proofs", (text) => parseInteger(text, 1, MAX_PROOFS)),
    )
    .action(async (id, options) => {
      const { proofShow } = await import("./proof.ts");
      finish(await proofShow(id, options, io));
    });
  ofWorkload("verify").description(
    "verify the proofs of a workload, or an exported file",
  )
    .addOption(new Option("--file <file>", "an exported file, verified without an agent"))
    .addOption(
      new Option("--public-key <key>", "with --file: expected key of the node, base64 or a PEM file"),
    )
    .addOption(new Option("--node-id <id>", "with --file: expected node"))
    .addOption(new Option("--hash <hash>", "require a proof with this hash"))
    .action(async (id, options) => {
      const { proofVerify } = await import("./proof.ts");
      finish(await proofVerify(id, options, io));
    });
  ofWorkload("export").description("print all proofs of a workload with their node's identity")
    .addOption(new Option("-o, --output <file>", "write them to a new file instead"))
    .action(async (id, options) => {
      const { proofExport } = await import("./proof.ts");
      finish(await proofExport(id, options, io));
    });
}
