import { Option } from "@commander-js/extra-typings";
import type { Io } from "../io.ts";
import { onlyFlag } from "./settings.ts";

/** Returns the option `--ansi`, as in Docker Compose. */
export function ansiOption() {
  return onlyFlag(
    new Option("--ansi <when>", "when to use colors and redraw progress lines").choices([
      "auto",
      "never",
      "always",
    ]),
  );
}

/** Returns the option `--progress`, as in Docker Compose. */
export function progressOption() {
  return onlyFlag(
    new Option("--progress <type>", "how to show progress").choices(["auto", "tty", "plain", "quiet"]),
  );
}

/** Returns the overrides of `Io` that `--ansi`, `--progress` and `--no-color` select. */
export function displayOf({ ansi, progress, color }: Record<string, unknown>): Partial<Io> {
  const isPlain = ansi === "never" || progress === "plain" || progress === "quiet";
  return {
    ...ansi === "always" && { hasColors: true },
    ...(ansi === "never" || color === false) && { hasColors: false },
    ...progress === "tty" && { stderrIsTerminal: true },
    ...isPlain && { stderrIsTerminal: false, status: undefined },
    ...progress === "quiet" && { isQuiet: true },
  };
}
