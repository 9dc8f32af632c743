import { parseEnv } from "node:util";
import type { CommandUnknownOpts, Option } from "@commander-js/extra-typings";
import { withoutLineEnd } from "../../runtime/lib/text_files/credentials.ts";
import { LineError, withLineFeeds } from "../../runtime/lib/text_files/decode.ts";
import { UsageError } from "../exit.ts";
import type { Io } from "../io.ts";
import { orUsageError } from "../parse/values.ts";
import { findContext, LOCAL_CONTEXT, readContexts } from "./contexts.ts";

/** File with environment variables of the installed agent. */
export const SETTINGS_PATH = "/etc/default/hypercore";
/** Flags that client commands also read from {@linkcode SETTINGS_PATH}, to find the agent on this machine. */
const AGENT_FLAGS = ["grpc-bind-addr", "data-dir"];
/** Matches the commands that concern the node to which they connect, unless `--node` names one. */
const ABOUT_CALLED_NODE =
  /^(node )?(info|join|leave|identity .*|image (list|pull|remove)|volume (create|import)|upgrade)$/;

/** Returns the environment variable of a flag: `HYPERCORE_GRPC_BIND_ADDR` for `--grpc-bind-addr`. */
export function envName(flag: string): string {
  return `HYPERCORE_${flag.toUpperCase().replaceAll("-", "_")}`;
}

/** Returns the keys that a configuration file may contain. It is called only if there is such a file. */
export type SettingNames = () => Promise<ReadonlySet<string>>;

/**
 * Sets the flags of `command` that are missing on the command line. Their values come from environment variables or the TOML file
 * given by `--config`; environment variables take precedence. The file may contain flags of other commands, but no unknown keys.
 * Throws {@linkcode UsageError}.
 */
export async function applySettings(
  command: CommandUnknownOpts,
  { io, settingNames }: { io: Io; settingNames: SettingNames },
): Promise<void> {
  inheritFlags(command);
  inheritContext(command);
  command.setOptionValue("project", rootOf(command).opts());
  const { config, stopWorkloads, releaseFolders, guardFolders } = command.opts();
  // For `--stop-workloads` and `--release-folders`, read the installed agent's settings file. An operator
  // runs these by hand, without the environment of the systemd service.
  const ofService = stopWorkloads || releaseFolders ? installedSettings(io) : {};
  const env = (name: string) => withoutLineEnd(io.env(name) ?? ofService[name] ?? "") || undefined;
  const path = typeof config === "string" ? config : env(envName("config"));
  const file = path === undefined ? {} : await readConfigFile(path, await settingNames(), io);
  const isClient = command.name() !== "agent";
  const installed = isClient ? installedSettings(io) : {};
  for (const option of command.options) {
    const flag = option.name();
    if (!isSetting(option) || command.getOptionValueSource(option.attributeName()) === "cli") continue;
    // `--guard-folders` blocks access to managed directories at boot, until their volumes are mounted. Apply
    // only the setting `data-dir` for it, so that a mistake in another setting cannot leave these directories
    // unprotected.
    if (guardFolders && flag !== "data-dir") continue;
    const fromEnv = env(envName(flag));
    if (fromEnv !== undefined) {
      const texts = option.variadic || isRepeatable(option) ? splitList(flag, fromEnv) : [fromEnv];
      setValue(command, option, texts, envName(flag), "env");
    } else if (flag in file) {
      setValue(command, option, textsOf(file[flag], `${path}: ${flag}`), `${path}: ${flag}`, "config");
    } else if (AGENT_FLAGS.includes(flag) && installed[envName(flag)]) {
      setValue(command, option, [installed[envName(flag)]!], `${SETTINGS_PATH}: ${envName(flag)}`, "default");
    }
  }
  if (command.options.some(({ long }) => long === "--context")) applyContext(command, io);
}

/** Copies flags given before a subcommand to that subcommand, as in `members --api … revoke`. */
function inheritFlags(command: CommandUnknownOpts): void {
  // Skip the root command's flags. They select a project, and can mean something else for a subcommand, as
  // `--profile` does for `agent`.
  for (let group = command.parent; group?.parent; group = group.parent) {
    for (const name of command.options.map((option) => option.attributeName())) {
      if (command.getOptionValueSource(name) === "cli" || group.getOptionValueSource(name) !== "cli") {
        continue;
      }
      command.setOptionValueWithSource(name, group.getOptionValue(name), "cli");
    }
  }
}

/** Applies `--context` before the command. Rejects it for a command that would act on this machine instead. */
function inheritContext(command: CommandUnknownOpts): void {
  const { context } = rootOf(command).opts();
  if (context === undefined || command.getOptionValueSource("context") === "cli") return;
  if (command.options.some(({ long }) => long === "--context")) {
    command.setOptionValueWithSource("context", context, "cli");
  } else if (context !== LOCAL_CONTEXT && !/^(context|version|completion)\b/.test(wordsOf(command))) {
    throw new UsageError(`"${wordsOf(command)}" acts only on this machine, so it takes no --context`);
  }
}

/** Returns the environment variables in {@linkcode SETTINGS_PATH}; none if the file does not exist or cannot be read. */
export function installedSettings(io: Io): Record<string, string | undefined> {
  try {
    return parseEnv(withLineFeeds(io.readTextFile(SETTINGS_PATH)));
  } catch {
    return {};
  }
}

/**
 * Applies the address and credentials of a context. They override environment variables and the configuration file, but not
 * command-line flags. `HYPERCORE_TOKEN` yields only to the flag `--context`, because the variable often holds a token with fewer
 * rights than the context's.
 *
 * - With `--context`, the given context is applied.
 * - Otherwise, the user's current context is applied, unless an address is already set.
 */
function applyContext(command: CommandUnknownOpts, io: Io): void {
  const sources = ["api", "grpcBindAddr"].map((name) => command.getOptionValueSource(name));
  const given = command.opts().context as string | undefined;
  if (sources.includes("cli")) {
    if (command.getOptionValueSource("context") !== "cli") return;
    throw new UsageError("--context and an address cannot be used together");
  }
  if (given === undefined && sources.some((source) => source === "env" || source === "config")) return;
  const stored = readContexts(io);
  const name = given ?? stored.current ?? LOCAL_CONTEXT;
  if (name === LOCAL_CONTEXT) return;
  const keepsToken = command.getOptionValueSource("token") === "env" &&
    command.getOptionValueSource("context") !== "cli";
  for (const [key, value] of Object.entries(findContext(stored, name))) {
    if (key === "token" && keepsToken) continue;
    if (command.getOptionValueSource(key) !== "cli") command.setOptionValueWithSource(key, value, "config");
  }
  const needsOwnNode = ABOUT_CALLED_NODE.test(wordsOf(command)) && command.opts().node === undefined;
  command.setOptionValue("usedContext", { name, needsOwnNode });
}

/** Marks an option as repeatable, so that an environment variable or the configuration file can set several values. */
export function repeatable<T extends Option>(option: T): T {
  Object.assign(option, { [REPEATABLE]: true });
  return option;
}

function isRepeatable(option: Option): boolean {
  return REPEATABLE in option;
}

const REPEATABLE = Symbol("repeatable");

/** Marks an option that can be set only on the command line. */
export function onlyFlag<T extends Option>(option: T): T {
  Object.assign(option, { [ONLY_FLAG]: true });
  return option;
}

const ONLY_FLAG = Symbol("only a flag");

/** Reports whether a flag can also be set by an environment variable or the configuration file. */
function isSetting(option: Option): boolean {
  return !["config", "help", "version"].includes(option.name()) && !option.negate && !(ONLY_FLAG in option);
}

/**
 * Splits the value of an environment variable that sets a repeatable flag. Items are separated by commas. The items of `--env` are
 * separated by line feeds instead, because they may contain commas.
 */
function splitList(flag: string, text: string): string[] {
  return text.split(flag === "env" ? "\n" : ",").map((item) => item.trim()).filter((item) => item !== "");
}

function setValue(
  command: CommandUnknownOpts,
  option: Option,
  texts: string[],
  where: string,
  source: string,
): void {
  let value: unknown;
  if (option.isBoolean()) {
    value = parseBoolean(texts, where);
  } else {
    if (texts.length !== 1 && !isRepeatable(option)) throw new UsageError(`${where}: takes one value`);
    for (const text of texts) {
      value = option.parseArg === undefined ? text : orUsageError(() => option.parseArg!(text, value), where);
    }
  }
  command.setOptionValueWithSource(option.attributeName(), value, source);
}

function parseBoolean(texts: string[], where: string): boolean {
  const text = texts.length === 1 ? texts[0].toLowerCase() : "";
  if (["true", "1", "yes", "on"].includes(text)) return true;
  if (["false", "0", "no", "off"].includes(text)) return false;
  throw new UsageError(`${where}: "${texts.join(",")}" is neither true nor false`);
}

async function readConfigFile(
  path: string,
  known: ReadonlySet<string>,
  io: Io,
): Promise<Record<string, unknown>> {
  const text = orUsageError(() => io.readTextFile(path), `Cannot read the configuration "${path}"`);
  const file = await parseConfigFile(text, path);
  for (const key of Object.keys(file)) {
    if (!known.has(key)) throw new UsageError(`${path}: unknown key "${key}"`);
  }
  return file;
}

/** Parses the TOML of a configuration file. Throws {@linkcode UsageError} with the path and the line. */
export async function parseConfigFile(text: string, path: string): Promise<Record<string, unknown>> {
  const { parseToml } = await import("../../runtime/lib/text_files/toml.ts");
  try {
    return parseToml(text);
  } catch (cause) {
    throw cause instanceof LineError ? new UsageError(cause.messageIn(path), { cause }) : cause;
  }
}

function textsOf(value: unknown, where: string): string[] {
  const items = Array.isArray(value) ? value : [value];
  return items.map((item) => {
    if (!["string", "number", "boolean", "bigint"].includes(typeof item)) {
      throw new UsageError(`${where}: takes a string, a number, true, false, or a list of them`);
    }
    return String(item);
  });
}

/** Returns the words that select a command, such as `node leave`. */
export function wordsOf(command: CommandUnknownOpts): string {
  return command.parent?.parent ? `${wordsOf(command.parent)} ${command.name()}` : command.name();
}

function rootOf(command: CommandUnknownOpts): CommandUnknownOpts {
  return command.parent === null ? command : rootOf(command.parent);
}

/** Returns the flags of a command tree that a configuration file can set. */
export function settingNamesOf(command: CommandUnknownOpts, into = new Set<string>()): Set<string> {
  for (const option of command.options) if (isSetting(option)) into.add(option.name());
  for (const child of command.commands) settingNamesOf(child, into);
  return into;
}

/** Reports whether a variable configures Hypercore itself. Such variables can contain the API token, so no project gets them. */
export function isOwnVariable(name: string): boolean {
  return name.startsWith("HYPERCORE_");
}
