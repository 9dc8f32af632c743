import { parseMountData } from "../parse/mounts.ts";
import { collected } from "./mod.ts";
import { onlyFlag } from "./settings.ts";

/** Returns the flag with which `deploy`, `rollback` and `run` choose between two sources of a mount. */
export function mountDataOption() {
  return onlyFlag(collected(
    "--mount-data <service:path=choice>",
    'if the source of this mount has changed, "keep" its data or "switch" to the other source',
    parseMountData,
  ));
}
