import { printable } from "../../output/mod.ts";
import { entryOf, invalid, textOf, type Value } from "../value.ts";
import type { KeyReaders } from "../service_draft.ts";

const UNITS_SECONDS: Readonly<Record<string, number>> = { s: 1, m: 60, h: 3_600, d: 86_400, w: 604_800 };

/** Readers for the Compose keys that control when a deployment pulls an image from the registry. */
export const PULL_KEYS: KeyReaders = {
  pull_policy(value, { service, section }) {
    const text = textOf(value);
    // These pull policies need no setting here. The policy "build" affects only when the image is built; see
    // `ImageBuild.isAlwaysBuilt`.
    if (["missing", "if_not_present", "build"].includes(text)) return;
    if (text === "always" || text === "never") {
      service.pullPolicy = text;
      return;
    }
    service.pullPolicy = "refresh";
    service.pullRefreshSeconds = refreshSeconds(value, entryOf(section, "pull_refresh_after"));
  },
  pull_refresh_after(value, { project, section }) {
    const policy = entryOf(section, "pull_policy");
    if (policy === undefined || textOf(policy) !== "refresh") {
      project.notes.detail(value, "it has no effect without pull_policy: refresh");
    }
  },
};

function refreshSeconds(policy: Value, after: Value | undefined): number {
  const text = textOf(policy);
  if (text === "daily") return UNITS_SECONDS.d;
  if (text === "weekly") return UNITS_SECONDS.w;
  if (text === "refresh") return after === undefined ? 0 : parseInterval(textOf(after), after);
  if (text.startsWith("every_")) return parseInterval(text.slice("every_".length), policy);
  throw invalid(
    policy,
    `"${printable(text)}" is not one of always, never, missing, build, refresh, daily, weekly and every_TIME`,
  );
}

/** Parses an interval such as `1w2d` into seconds. The result is capped to fit the API's 32-bit field. */
function parseInterval(text: string, value: Value): number {
  if (!/^([0-9]+[wdhms])+$/.test(text)) {
    throw invalid(value, `"${printable(text)}" is not a time such as 12h or 1w2d`);
  }
  const seconds = text.matchAll(/([0-9]+)(.)/g).reduce(
    (sum, [, count, unit]) => sum + Number(count) * UNITS_SECONDS[unit],
    0,
  );
  return Math.min(seconds, 2 ** 32 - 1);
}
