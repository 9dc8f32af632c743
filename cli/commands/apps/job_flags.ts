import { readModel } from "../../compose/outline.ts";
import { definedName } from "../../compose/service/external.ts";
import { shellWords } from "../../compose/service/shell_words.ts";
import type { ComposeInput } from "../../compose/types.ts";
import { entriesOf, entryOf } from "../../compose/value.ts";
import { UsageError } from "../../exit.ts";
import type { SpawnMessage } from "../../options/spawn.ts";

/**
 * Interprets the flags of `run SERVICE` as Compose does, where that differs from `docker run`: `--entrypoint`
 * can have several words, and a volume name can refer to a volume in the Compose file. Throws {@linkcode
 * UsageError}.
 */
export function asInCompose(flags: SpawnMessage, input: ComposeInput): SpawnMessage {
  return {
    ...flags,
    entrypoint: flags.entrypoint?.flatMap(entrypointWords),
    mounts: flags.mounts?.map((mount) =>
      mount.type === "volume" ? { ...mount, source: volumeName(mount.source!, input) } : mount
    ),
  } as SpawnMessage;
}

function entrypointWords(text: string): string[] {
  try {
    const { words } = shellWords(text);
    return words.length === 0 ? [""] : words;
  } catch (cause) {
    throw new UsageError(`--entrypoint: ${(cause as Error).message}`, { cause });
  }
}

function volumeName(key: string, input: ComposeInput): string {
  const { model, name: application } = readModel(input);
  const definition = entriesOf(entryOf(model, "volumes")).get(key);
  if (definition === undefined) return key;
  if (entriesOf(entryOf(definition, "driver_opts")).size > 0) {
    throw new UsageError(
      `--volume: "${key}" has driver_opts; use its host path instead, or mount it in the Compose file`,
    );
  }
  return definedName(definition, { key, application });
}
