/**
 * Builders of flags and arguments, and the flags that all client commands share.
 * settings.ts fills missing flags from environment variables, the configuration file and the context (contexts.ts).
 * The parsers of their values are in cli/parse/.
 */

import { Argument, type Command, InvalidArgumentError, Option } from "@commander-js/extra-typings";
import { isPin } from "../../agent/api/tls/key_pin.ts";
import { formatHostPort } from "../../runtime/lib/hosts.ts";
import { bareToken } from "../../runtime/lib/text_files/credentials.ts";
import { exitCode, type Finish, UsageError } from "../exit.ts";
import type { Io } from "../io.ts";
import { parseHostPort } from "../parse/host_port.ts";
import { orUsageError, parseEnvEntry, parseStopTimeout, parseWorkloadId } from "../parse/values.ts";
import { onlyFlag, repeatable } from "./settings.ts";

/** Infers the type of a command's parsed options. `Add` is the type of the function that adds them to the command. */
export type OptionsOf<Add extends (command: Command) => { opts(): unknown }> = ReturnType<
  ReturnType<Add>["opts"]
>;

/** Creates an option with a parser. Errors of the parser are shown with the name of the flag. */
export function parsed<const Flags extends string, T>(
  flags: Flags,
  description: string,
  parse: (text: string) => T,
) {
  return new Option(flags, description).argParser((text: string) => invalidArgument(() => parse(text)));
}

/**
 * Creates an argument with a parser. For a variadic argument, the parser is a reducer: it is called for each word, and `previous`
 * is its result so far.
 */
export function argument<const Name extends string, T>(
  name: Name,
  description: string,
  parse: (text: string, previous: T | undefined) => T,
) {
  return new Argument(name, description).argParser((text: string, previous: T | undefined) =>
    invalidArgument(() => parse(text, previous))
  );
}

/** Creates a repeatable option that collects the parsed values. */
export function collected<const Flags extends string, T>(
  flags: Flags,
  description: string,
  parse: (text: string) => T,
) {
  return repeatable(
    new Option(flags, `${description} (repeatable)`).argParser((text: string, previous: T[] | undefined) =>
      invalidArgument(() => [...(previous ?? []), parse(text)])
    ),
  );
}

/**
 * Creates a repeatable option whose occurrences are reduced to one value. The parser is called for each occurrence, and `previous`
 * is its result so far.
 */
export function accumulated<const Flags extends string, T>(
  flags: Flags,
  description: string,
  parse: (text: string, previous: T | undefined) => T,
) {
  return repeatable(
    new Option(flags, description).argParser((text: string, previous: T | undefined) =>
      invalidArgument(() => parse(text, previous))
    ),
  );
}

/** `--config`: TOML file with values of flags. For all commands. */
export function configOption() {
  return new Option("--config <file>", "read flags from this TOML file, with the flag names as keys");
}

/** `--json`: output as JSON. For all commands with output. */
export function jsonOption() {
  return new Option("--json", "print the output as JSON");
}

/** Returns the option `--verbose` of the commands that change an application. */
export function verboseOption() {
  return new Option("--verbose", "print all notes, including those that need no action");
}

/** Options of all client commands: address and credentials of the agent's API. */
export interface ClientOptions {
  grpcBindAddr: string;
  api?: string;
  apiCa?: string;
  apiPin?: string;
  token?: string;
  dataDir: string;
  context?: string;
  /** The saved context from which the address comes. No flag sets this field; `applySettings` does. */
  usedContext?: {
    name: string;
    /** Whether the command concerns the node that it connects to, so that it must not fail over. */
    needsOwnNode: boolean;
  };
  /** The global flags given before the command, as in `hypercore -p shop logs`. */
  project?: ProjectOptions;
}

/** Options that select a Compose project. */
export interface ProjectOptions {
  file?: string[];
  projectName?: string;
  projectDirectory?: string;
  profile?: string[];
  envFile?: string[];
  /**
   * The directory that `~` expands to. No flag sets this field; a command sets it once it has read the
   * project. See `ComposeApplication.userHome`.
   */
  userHome?: string;
}

/** Adds the {@linkcode ProjectOptions}. No HYPERCORE_ variables set them, because Compose defines its own, such as COMPOSE_FILE. */
export function addProjectOptions(command: Command): Command {
  command
    .addOption(onlyFlag(collected("-f, --file <file>", "Compose file (default: compose.yaml)", String)))
    .addOption(
      onlyFlag(
        new Option(
          "-p, --project-name <name>",
          "name of the application (default: the name of the project's directory)",
        ),
      ),
    )
    .addOption(
      onlyFlag(
        new Option(
          "--project-directory <dir>",
          "the project's directory (default: the directory of the first Compose file)",
        ),
      ),
    )
    .addOption(onlyFlag(collected("--profile <name>", "also enable the services with this profile", String)))
    .addOption(
      onlyFlag(
        collected(
          "--env-file <file>",
          "file with variables to substitute in the Compose files (default: .env)",
          String,
        ),
      ),
    );
  return command;
}

/** Creates `--id`, which names a workload. */
export function idOption() {
  return parsed(
    "--id <id>",
    "id or name of the workload, as an alternative to the argument",
    parseWorkloadId,
  );
}

/** Creates `--env`, for the commands that start a process. */
export function envOption() {
  return collected(
    "-e, --env <K=V|K>",
    "environment variable; K alone takes its value from your environment",
    parseEnvEntry,
  );
}

/** Creates `--detach-keys`, for the commands that connect to a process. */
export function detachKeysOption() {
  return new Option("--detach-keys <keys>", "key sequence that disconnects and leaves the process running")
    .default("ctrl-p,ctrl-q");
}

/** Creates a flag without a value that no variable or configuration file can set. */
export function switchOption<const Flags extends string>(flags: Flags, description: string) {
  return onlyFlag(new Option(flags, description));
}

/**
 * Creates a hidden flag that is accepted for compatibility with Docker, and that requests what Hypercore does
 * anyway.
 */
export function impliedOption<const Flags extends string>(flags: Flags) {
  return onlyFlag(new Option(flags).hideHelp());
}

/** `--grace`: time between the stop signal and SIGKILL, parsed to milliseconds. */
export function graceOption() {
  return parsed(
    "-t, --grace <duration>",
    "how long to wait for a workload to stop before killing it, e.g. 10s (default: the workload's stop timeout)",
    parseStopTimeout,
  );
}

/** Default address of the agent's API. */
export const DEFAULT_API = "127.0.0.1:8000";
export const DEFAULT_DATA_DIR = "/var/lib/hypercore";

/**
 * `--grpc-bind-addr`: address of the agent's API. Client commands also accept this agent flag, for
 * compatibility with the upstream Go program.
 */
function grpcBindAddrOption() {
  return parsed(
    "--grpc-bind-addr <host:port>",
    "address of the agent's API, if --api is not given",
    (text) => formatHostPort(parseHostPort(text)),
  )
    .default(DEFAULT_API);
}

/** `--api`: address of the agent's API as host:port or URL. */
export function apiOption() {
  return new Option(
    "--api <url>",
    "address of the agent to connect to: host:port, https://host:port or ssh://user@host",
  );
}

/** `--api-ca`: certificate authority of the agent's API. */
export function apiCaOption() {
  return new Option("--api-ca <file>", "PEM file with the CA that signed the agent's certificate");
}

/** `--api-pin`: public-key pin of the agent's self-signed API certificate. */
export function apiPinOption() {
  return parsed(
    "--api-pin <pin>",
    "trust the agent's self-signed certificate if it has this public key hash, which `node info` prints on that node",
    (text) => {
      if (!isPin(text.trim())) throw new Error(`"${text}" is not a pin (sha256// and base64)`);
      return text.trim();
    },
  );
}

/** `--token`: API token. */
export function tokenOption() {
  return parsed(
    "--token <token>",
    "API token; set HYPERCORE_TOKEN instead to keep it out of the process list",
    bareToken,
  );
}

/** `--data-dir`: data directory of the agent, which contains its API token. */
export function dataDirOption() {
  return new Option("--data-dir <dir>", "data directory of the local agent, from which the API token is read")
    .default(
      DEFAULT_DATA_DIR,
    );
}

/**
 * `--context`: name of a context, which contains the address and credentials of a cluster. Contexts are created by `hypercore
 * context add`.
 */
export function contextOption() {
  return new Option("--context <context>", "connect to this cluster, saved with `hypercore context add`");
}

/**
 * Adds a subcommand with the options that all client commands share. The caller adds the command's own options. They are not a
 * parameter, because the generic types would make type checking take minutes.
 */
export function clientCommand(parent: Command, name: string) {
  return addClientOptions(parent.command(name));
}

/**
 * Creates the action of a command whose code is loaded only when the command runs. `load` returns the function
 * that takes the command's arguments, its options and `io`, and returns the exit code, or nothing for success.
 */
export function lazyAction<Values extends unknown[]>(
  load: () => Promise<NoInfer<(...values: [...Values, Io]) => Promise<number | void>>>,
  { io, finish }: { io: Io; finish: Finish },
): (...values: [...Values, command: unknown]) => Promise<void> {
  return async (...values) => {
    const run = await load();
    finish(await run(...values.slice(0, -1) as Values, io) ?? exitCode.ok);
  };
}

/** Adds the options that all client commands share. */
export function addClientOptions(command: Command) {
  return addLocalOptions(command).addOption(contextOption());
}

/** Adds the client options except `--context`, for commands that only call the agent on this machine. */
export function addLocalOptions(command: Command) {
  return command
    .addOption(configOption())
    .addOption(grpcBindAddrOption())
    .addOption(apiOption())
    .addOption(apiCaOption())
    .addOption(apiPinOption())
    .addOption(tokenOption())
    .addOption(dataDirOption());
}

/** Adds a client command that takes a workload's id as an argument or by `--id`. */
export function workloadCommand(parent: Command, name: string) {
  return clientCommand(parent, name)
    .argument("[id]", "id or name of the workload")
    .addOption(idOption());
}

/**
 * Returns the workload's id or name, given as an argument or by `--id`. Throws {@linkcode UsageError} if it is missing
 * or invalid.
 */
export function requireId(given: string | undefined): string {
  if (given === undefined) throw new UsageError("which workload? Give its id or name");
  return orUsageError(() => parseWorkloadId(given), "id");
}

function invalidArgument<T>(parse: () => T): T {
  try {
    return parse();
  } catch (error) {
    throw new InvalidArgumentError((error as Error).message);
  }
}

/** The flags `--yes` and `--grant`, with which a user answers a command's confirmation prompt in advance. */
export interface ConsentOptions {
  yes?: true;
  /**
   * Values of `--grant`: the accesses that need no prompt, even if a workload could have written the
   * project's files.
   */
  grant?: string[];
}

/** Returns the flag `--grant`. */
export function grantOption(
  description: string = "allow this one item, such as variable:TAG, without a prompt",
) {
  return onlyFlag(collected("--grant <item>", description, String));
}
