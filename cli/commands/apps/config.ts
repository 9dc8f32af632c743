import { resolve } from "node:path";
import { stringify } from "yaml";
import { withDependencies } from "../../../agent/apps/core/releases.ts";
import { fileProblem } from "../../compose/local_files.ts";
import { readResolvedFile, type ResolvedFile } from "../../compose/resolved_file.ts";
import { CommandError, exitCode } from "../../exit.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { formatLines, printable } from "../../output/mod.ts";
import { composeInput } from "../../current_project/mod.ts";
import { readProject, selectServices } from "./project/read_project.ts";

const LISTS = ["services", "volumes", "networks", "profiles", "images"] as const;

type ConfigOptions =
  & ClientOptions
  & Partial<Record<typeof LISTS[number] | "quiet", true>>
  & { format: "yaml" | "json"; output?: string };

/** Runs `hypercore config [SERVICE…]`. Checks the Compose files, and prints them as one, or a list of names. Needs no agent. */
export async function config(given: readonly string[], options: ConfigOptions, io: Io): Promise<number> {
  const { application, notes, userHome, kept } = await readProject({
    ...options,
    services: given,
    isAgentOptional: true,
  }, io);
  const named = selectServices(application, given).map(({ name }) => name);
  const services = selectServices(application, withDependencies(application.services, named));
  if (options.quiet) return exitCode.ok;
  const { file, profiles } = readResolvedFile(
    { ...composeInput({ ...options, userHome }, io), kept },
    services,
  );
  const list = LISTS.find((each) => options[each]);
  if (list !== undefined) {
    const images = services.map(({ template }) => template.imageRef);
    const names = list === "images" ? images : list === "profiles" ? profiles : Object.keys(file[list] ?? {});
    await io.out(formatLines(names));
    return exitCode.ok;
  }
  await io.err(formatLines(notes.filter(({ kind }) => kind !== "detail").map(({ text }) => `note: ${text}`)));
  const text = fileText(file, options.format);
  const { output } = options;
  if (output === undefined) await io.out(text);
  else {
    // Keep the file private: it contains the values of all variables, including passwords.
    await Deno.writeTextFile(resolve(io.cwd(), output), text, { mode: 0o600 }).catch((cause) => {
      throw new CommandError(`Cannot write "${printable(output)}": ${fileProblem(cause)}`, exitCode.failed, {
        cause,
      });
    });
  }
  return exitCode.ok;
}

function fileText(file: ResolvedFile, format: ConfigOptions["format"]): string {
  const escape = (_key: string, value: unknown) =>
    typeof value === "string" ? value.replaceAll("$", () => "$$") : value;
  const json = JSON.stringify(file, escape, 2);
  // Quote strings for YAML 1.1 too, because Compose reads some scalars, such as 0440, by those rules.
  return format === "json" ? `${json}\n` : stringify(JSON.parse(json), { compat: "yaml-1.1", lineWidth: 0 });
}
