import { MAX_LOG_LIMIT_BYTES, MIN_LOG_PART_BYTES } from "../../../agent/spec/container_options.ts";
import { logLimits } from "../../parse/container_options.ts";
import { entriesOf, entryOf, invalid, textOf, type Value } from "../value.ts";
import type { ServiceDraft } from "../service_draft.ts";
import { UsageError } from "../../exit.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";

const LIMITS = ["max-size", "max-file"];

/**
 * Reads a service's `logging` section. Clamps the log size to the range that nodes allow, with a note for the
 * user.
 */
export function readLogging(value: Value, { project: { notes }, template }: ServiceDraft): void {
  const driver = entryOf(value, "driver");
  if (driver !== undefined && textOf(driver) === "none") {
    template.discardsOutput = true;
    return;
  }
  const options = entriesOf(entryOf(value, "options"));
  const isFile = driver === undefined || ["", "json-file", "local"].includes(textOf(driver));
  if (!isFile) {
    notes.action(value, `the nodes keep the log instead of ${textOf(driver!)}; \`hypercore logs\` prints it`);
  }
  const others = [...options.keys()].filter((key) => !LIMITS.includes(key));
  if (isFile && others.length > 0) notes.detail(value, `${others.join(" and ")} have no effect`);
  // Apply no log limits unless the option `max-size` is set. Docker also ignores `max-file` in that case.
  const size = options.get("max-size");
  if (size === undefined) return;
  const { logMaxBytes, logMaxFiles } = limitsOf(value, options);
  const mostBytes = Math.floor(MAX_LOG_LIMIT_BYTES / (logMaxFiles + 1));
  template.logMaxFiles = logMaxFiles;
  template.logMaxBytes = Math.max(MIN_LOG_PART_BYTES, Math.min(logMaxBytes, mostBytes));
  if (logMaxBytes > mostBytes) {
    notes.detail(size, `the files of a log together keep at most ${MAX_LOG_LIMIT_BYTES / 2 ** 30} GiB`);
  } else if (logMaxBytes < MIN_LOG_PART_BYTES) {
    notes.detail(size, `it is raised to the minimum of ${MIN_LOG_PART_BYTES / 1024} KiB`);
  }
}

function limitsOf(value: Value, options: ReadonlyMap<string, Value>): ReturnType<typeof logLimits> {
  const given = [...options].filter(([key]) => LIMITS.includes(key));
  try {
    return logLimits(given.map(([key, entry]) => [key, textOf(entry)]));
  } catch (error) {
    throw invalid(value, error instanceof UsageError ? error.reason : reasonOf(error), { cause: error });
  }
}
