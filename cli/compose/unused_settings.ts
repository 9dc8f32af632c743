/** Notes about the variables that configure Docker Compose, and have no effect here. */

import type { NoteKind } from "../output/notes.ts";
import type { Variables } from "./model/variables.ts";
import type { Notes } from "./notes.ts";
import type { ComposeInput } from "./types.ts";

/** Variables that select the variable files, so that these files cannot set them. */
const OF_ENVIRONMENT = ["COMPOSE_ENV_FILES", "COMPOSE_DISABLE_ENV_FILE"] as const;

/** The first row that matches a variable's name applies. */
const UNUSED: readonly { names: RegExp; kind: NoteKind; reason: string }[] = [
  { names: /^DOCKER_DEFAULT_PLATFORM$/, kind: "action", reason: "set platform in the services instead" },
  {
    names: /^COMPOSE_COMPATIBILITY$/,
    kind: "action",
    reason: "to reach a service as PROJECT_SERVICE_1, add that name to its aliases",
  },
  { names: /^COMPOSE_CONVERT_WINDOWS_PATHS$/, kind: "detail", reason: "write paths with slashes" },
  { names: /^COMPOSE_PARALLEL_LIMIT$/, kind: "detail", reason: "each node limits its own work" },
  {
    names: /^COMPOSE_(ANSI|PROGRESS|MENU|STATUS_STDOUT)$/,
    kind: "detail",
    reason: "use NO_COLOR or --json to change the output",
  },
  {
    names: /^COMPOSE_(BAKE|RELAY_IMAGE|WATCH_WINDOWS_BUFFER_SIZE|EXPERIMENTAL(_\w+)?)$/,
    kind: "detail",
    reason: "it configures a feature that only Docker Compose has",
  },
];

/** Adds a note for each variable of Docker Compose that is set and has no effect. */
export function noteUnusedSettings(
  { environment }: ComposeInput,
  { variables, notes }: { variables: Variables; notes: Notes },
): void {
  for (const name of variables.names) {
    const row = UNUSED.find(({ names }) => names.test(name));
    if (row !== undefined) notes.add({ kind: row.kind, text: `${name} has no effect; ${row.reason}` });
  }
  for (const name of OF_ENVIRONMENT.filter((name) => variables.setting(name) && !(name in environment))) {
    notes.add({ kind: "action", text: `${name} has no effect in a variable file; set it in your shell` });
  }
}
