import { parseMountData } from "../parse/mounts.ts";
import { collected } from "./mod.ts";
import { onlyFlag } from "./settings.ts";

/**
 * Returns the option `--mount-data`, with which `deploy`, `rollback` and `run` choose between the current and
 * the new source of a mount.
 */
export function mountDataOption() {
  return onlyFlag(collected(
    "--mount-data <service:path=choice>",
    'when the source of a service\'s mount has changed: "keep" goes on using the current volume, "switch" mounts the new source without the current data',
    parseMountData,
  ));
}
