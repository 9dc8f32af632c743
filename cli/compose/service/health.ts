import { create } from "@bufbuild/protobuf";
import { MAX_HEALTH_MS, MAX_HEALTH_RETRIES, MIN_HEALTH_MS } from "../../../agent/spec/limits.ts";
import { type HealthCheck, HealthCheckSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { parseDuration } from "../../parse/duration.ts";
import { parseInteger } from "../../parse/values.ts";
import type { ServiceDraft } from "../service_draft.ts";
import {
  booleanOf,
  entriesOf,
  entryOf,
  invalid,
  isNull,
  itemsOf,
  parsedBy,
  textOf,
  type Value,
} from "../value.ts";

type TimeField = "intervalMs" | "timeoutMs" | "startPeriodMs" | "startIntervalMs";
const TIMES: Readonly<Record<string, TimeField>> = {
  interval: "intervalMs",
  timeout: "timeoutMs",
  start_period: "startPeriodMs",
  start_interval: "startIntervalMs",
};

/** Converts the `healthcheck` section of a service. */
export function readHealthCheck(value: Value, { project, template }: ServiceDraft): void {
  const health = template.health = create(HealthCheckSchema);
  const disable = entryOf(value, "disable");
  for (const [key, entry] of entriesOf(value)) {
    if (isNull(entry) || key.startsWith("x-")) continue;
    if (Object.hasOwn(TIMES, key)) health[TIMES[key]] = timeOf(entry, project);
    else if (key === "retries") {
      health.retries = retriesOf(entry, project);
    } else if (key === "test") health.test = testOf(entry);
    else if (key !== "disable") throw invalid(entry, "there is no such key in Compose");
  }
  if (disable !== undefined && booleanOf(disable) || health.test[0] === "NONE") {
    template.health = create(HealthCheckSchema, { test: ["NONE"] });
  }
}

function testOf(value: Value): HealthCheck["test"] {
  if (value.kind === "scalar") return ["CMD-SHELL", textOf(value)];
  const test = itemsOf(value).map(textOf);
  if (test.length === 0 || test[0] === "NONE") return test;
  // If `CMD-SHELL` is followed by more than one item, pass the extra items to the shell as positional
  // parameters (`$0`, `$1`, …), as Docker does.
  if (test[0] === "CMD-SHELL" && test.length > 2) return ["CMD", "/bin/sh", "-c", ...test.slice(1)];
  if (["CMD", "CMD-SHELL"].includes(test[0]) && test.length > 1) return test;
  throw invalid(value, "the list must be NONE, or CMD or CMD-SHELL followed by a command");
}

function retriesOf(value: Value, { notes }: ServiceDraft["project"]): number {
  const count = parsedBy(value, (text) => parseInteger(text, 0, 2 ** 31));
  if (count > MAX_HEALTH_RETRIES) {
    notes.detail(value, `it is lowered to the maximum of ${MAX_HEALTH_RETRIES}`);
  }
  return Math.min(count, MAX_HEALTH_RETRIES);
}

/**
 * Parses a health check duration into milliseconds. Zero selects the default. Other values are clamped to the
 * allowed range, with a note for the user.
 */
function timeOf(value: Value, { notes }: ServiceDraft["project"]): number {
  const ms = parsedBy(value, (text) => parseDuration(text, { minMs: 0, maxMs: 366 * 86_400_000 }));
  if (ms > MAX_HEALTH_MS) {
    notes.detail(value, `it is lowered to the maximum of ${MAX_HEALTH_MS / 3_600_000} h`);
    return MAX_HEALTH_MS;
  }
  if (ms === 0 || ms >= MIN_HEALTH_MS) return ms;
  notes.detail(value, `it is raised to the minimum of ${MIN_HEALTH_MS / 1000} s`);
  return MIN_HEALTH_MS;
}
