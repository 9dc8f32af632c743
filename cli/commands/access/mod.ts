/**
 * The commands for access control: `token` for the API, `certificates` for the domains of workloads, and
 * `audit`, which prints who did what. docs/reference/api.md describes tokens and the audit log, and
 * docs/guides/domains.md the certificates.
 */

import { type Command, Option } from "@commander-js/extra-typings";
import type { Finish } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { clientCommand, collected, jsonOption, lazyAction, parsed } from "../../options/mod.ts";
import { parseDuration } from "../../parse/duration.ts";
import { parseBytes, parseInteger, parseMemoryMib, parseMilliCpus } from "../../parse/values.ts";

/** Maximum value of `--replicas` in `hypercore token`. */
const MAX_SCOPE_REPLICAS = 1_000_000;
/** Maximum value of `--tail` in `hypercore audit`. */
const MAX_AUDIT_ENTRIES = 5_000;
/** Maximum value of `--since` in `hypercore audit` and of `--ttl` in `hypercore token create`, in milliseconds. */
const MAX_AGE_MS = 10 * 365 * 86_400_000;

/** Adds the commands for API tokens, the audit log and certificates. */
export function addAccessCommands(program: Command, io: Io, finish: Finish): void {
  addTokenCommands(program, io, finish);
  const certificates = clientCommand(program, "certificates")
    .description("list the workloads' domains and their HTTPS certificates")
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./certificates.ts")).certificates, { io, finish }));
  clientCommand(certificates, "renew").description("request a new HTTPS certificate for a domain now")
    .argument("<domain>", "a domain that `certificates` lists")
    .action(lazyAction(async () => (await import("./certificates.ts")).certificatesRenew, { io, finish }));
  clientCommand(certificates, "replace-key").description(
    "replace the key of the cluster's account at the certificate authority (ACME)",
  )
    .addOption(jsonOption())
    .action(
      lazyAction(async () => (await import("./certificates.ts")).certificatesReplaceKey, { io, finish }),
    );
  clientCommand(program, "audit")
    .description("print the audit log of all nodes: who did what, and when")
    .option("--node <node>", "only the entries of this node, by name or id")
    .addOption(
      parsed(
        "--since <duration>",
        "only entries newer than this, e.g. 30m, 12h or 7d",
        (text) => parseDuration(text, { minMs: 0, maxMs: MAX_AGE_MS }),
      ),
    )
    .addOption(
      parsed(
        "-n, --tail <entries>",
        "print this many of the newest entries (default: 1000)",
        (text) => parseInteger(text, 1, MAX_AUDIT_ENTRIES),
      ),
    )
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./audit.ts")).audit, { io, finish }));
}

function addTokenCommands(program: Command, io: Io, finish: Finish): void {
  const token = program.command("token").description("create, change, list and remove API tokens");
  withRights(clientCommand(token, "create")).description(
    "create and print an API token that is valid on every node",
  )
    .argument("<name>", "name of the person or program that uses the token")
    .addOption(
      new Option("--role <role>", "what the token may do; each role includes the roles listed before it")
        .choices(["read", "operate", "admin"] as const).makeOptionMandatory(),
    )
    .option(
      "--scope <names>",
      "limit the token to these applications or workloads, e.g. shop, 'shop-*' or 'shop,shop-*'",
    )
    .option("--logs", "with the role read: let the token also read logs, but no secrets")
    .option("--allow-overlap", "confirm a scope that overlaps the scope of another token")
    .addOption(
      parsed(
        "--ttl <duration>",
        "how long the token is valid, e.g. 12h or 30d (default: forever)",
        (text) => parseDuration(text, { minMs: 1_000, maxMs: MAX_AGE_MS }),
      ),
    )
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./token.ts")).tokenCreate, { io, finish }));
  withRights(clientCommand(token, "update"))
    .description(
      "change what a token may use, or the rules of its scope; each given list replaces the old one, and '' empties it",
    )
    .argument("[name]", "token name")
    .option("--scope <names>", "instead of a token: the scope whose rules to change")
    .option("--no-data", "withdraw the right that --data gives")
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./token.ts")).tokenUpdate, { io, finish }));
  clientCommand(token, "show").description(
    "show the token in use: its name, its rights and the use of its limits",
  )
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./token.ts")).tokenShow, { io, finish }));
  clientCommand(token, "list").description("list the API tokens, without their secrets")
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./token.ts")).tokenList, { io, finish }));
  clientCommand(token, "remove").description("remove an API token, and cancel its requests in progress")
    .argument("<name>", "token name")
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./token.ts")).tokenRemove, { io, finish }));
  clientCommand(token, "replace-key")
    .description(
      "replace the key of the API's self-signed TLS certificates, and print the new value for --api-pin",
    )
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./token.ts")).replaceApiKey, { io, finish }));
}

/** Adds the options that say what a token with a scope may use. */
function withRights(command: ReturnType<typeof clientCommand>) {
  const orNone = (parse: (text: string) => number) => (text: string) => text === "none" ? 0 : parse(text);
  const count = (text: string) => parseInteger(text, 1, MAX_SCOPE_REPLICAS);
  return command
    .addOption(
      collected(
        "--domain <name>",
        "with a scope: a domain (with and without www) or wildcard that the token's workloads may serve",
        String,
      ),
    )
    .addOption(
      collected(
        "--port <ports>",
        "with a scope: host ports that the token's workloads may use besides 80 and 443, e.g. 9000-9099",
        String,
      ),
    )
    .addOption(
      collected(
        "--image <pattern>",
        "with a scope: images that the token's workloads may run, e.g. 'ghcr.io/shop/*'",
        String,
      ),
    )
    .option("--data", "with a scope: let the token manage its secrets and backups, and export its volumes")
    .addOption(
      parsed(
        "--cpus <count>",
        "with a scope: vCPUs of all its workloads together, or none",
        orNone(parseMilliCpus),
      ),
    )
    .addOption(
      parsed(
        "--memory <MiB>",
        "with a scope: memory of all its workloads together, e.g. 4g, or none",
        orNone(parseMemoryMib),
      ),
    )
    .addOption(
      parsed(
        "--replicas <count>",
        "with a scope: number of its replicas and single workloads, or none",
        orNone(count),
      ),
    )
    .addOption(
      parsed(
        "--disk <size>",
        "with a scope: disk space of its files and volumes, e.g. 20g, or none; replaces a new scope's share of each disk",
        orNone(parseBytes),
      ),
    )
    .option(
      "--contained",
      "with a scope: keep its workloads from private addresses (default for a new scope)",
    )
    .option("--no-contained", "with a scope: let its workloads reach private addresses")
    .addOption(
      collected(
        "--private-range <cidr>",
        "with a contained scope: private addresses that its workloads may reach, e.g. 10.0.5.0/24",
        String,
      ),
    )
    .option(
      "--policy <file>",
      "with a scope: policy that its workloads must meet besides the cluster's, or none",
    )
    .option("--suspend", "with a scope: stop its workloads, keep its data, and let its tokens only read")
    .option("--no-suspend", "with a scope: lift its suspension, and start what was running");
}
