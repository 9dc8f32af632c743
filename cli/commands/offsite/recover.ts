import type { RecoverOutcome } from "../../../proto/gen/hypercore/v1/offsite_pb.ts";
import { CommandError, exitCode } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { readTarget, type TargetFlags } from "./offsite_target.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { printable } from "../../output/printable.ts";
import { call, timeText } from "./offsite.ts";

/** Maximum length of a printed line. */
const MAX_LINE_LENGTH = 2_000;

/** Runs `hypercore recover TARGET`. Fails if anything has not come back. */
export async function recover(
  url: string,
  options: ClientOptions & TargetFlags & { at?: number; readOnly?: boolean; json?: true },
  io: Io,
): Promise<number> {
  const target = await readTarget(url, { keyFile: "-", ...options }, io);
  const request = { target, atMs: BigInt(options.at ?? 0), readOnly: options.readOnly };
  const outcome = await call({ ...options, action: "Cannot recover", io }, async (client, long) => {
    let last: RecoverOutcome | undefined;
    for await (const { event } of client.recover(request, long)) {
      if (event.case === "step") await io.err(lines([event.value]));
      if (event.case === "outcome") last = event.value;
    }
    return last;
  });
  if (outcome === undefined) throw new CommandError("Cannot recover: the agent's answer has no outcome");
  const { running, urls, warnings, problems } = outcome;
  const at = timeText(outcome.atMs);
  const volumes = Object.entries(outcome.volumesAtMs).map(([name, atMs]) => ({ name, at: timeText(atMs) }))
    .sort((a, b) => a.name < b.name ? -1 : 1);
  await io.out(
    options.json
      ? `${JSON.stringify({ at, volumes, running, urls, warnings, problems }, null, 2)}\n`
      : lines([
        `recovered as of ${at}; later changes are missing`,
        ...volumes.map(({ name, at }) => `volume ${name} is as of ${at}`),
        ...running.map((name) => `${name} runs`),
        ...urls,
      ]),
  );
  await io.err(
    lines([...warnings.map((text) => `warning: ${text}`), ...problems.map((text) => `hypercore: ${text}`)]),
  );
  return problems.length === 0 ? exitCode.ok : exitCode.failed;
}

function lines(texts: readonly string[]): string {
  return texts.map((text) => `${printable(text, MAX_LINE_LENGTH)}\n`).join("");
}
