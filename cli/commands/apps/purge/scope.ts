import { PurgeService } from "../../../../proto/gen/hypercore/v1/inventory_pb.ts";
import { connectApi } from "../../../client/mod.ts";
import { exitCode, UsageError } from "../../../exit.ts";
import { untilInterrupted } from "../../../interrupt.ts";
import type { Io } from "../../../io.ts";
import type { ClientOptions } from "../../../options/mod.ts";
import { requireConfirmation } from "../../../output/confirmation.ts";
import { formatLines, printable } from "../../../output/mod.ts";

/** Runs `hypercore remove --purge --scope SCOPE`. Exits with 1 if something of the scope remains. */
export async function purgeScope(
  given: readonly string[],
  options: ClientOptions & { scope?: string; purge?: true; force?: true },
  io: Io,
): Promise<number> {
  if (!options.purge) throw new UsageError("--scope needs --purge");
  if (given.length > 0) {
    throw new UsageError("give an application or --scope, not both; quote a pattern, as in 'shop-*'");
  }
  const { scope = "" } = options;
  const subject = `the scope "${printable(scope)}"`;
  const action = `Cannot purge ${subject}`;
  const api = connectApi(options, io);
  const client = api.client(PurgeService);
  const plan = await client.purgeScope({ scope, dryRun: true }, { timeoutMs: 0 }).catch(api.failure(action));
  await io.err(
    formatLines([
      `This deletes the following parts of ${subject} for good:`,
      ...plan.parts.map((what) => `  ${what}`),
    ]),
  );
  if (!options.force) {
    await io.err(formatLines(plan.remaining));
    await requireConfirmation(`Delete ${subject} with this data?`, { action, io });
  }
  using interrupt = untilInterrupted(io);
  const { remaining } = await client.purgeScope({ scope, agreed: plan.parts }, interrupt.callOptions)
    .catch(api.failure(action, interrupt));
  if (remaining.length === 0) {
    await io.out(
      plan.isUnknown
        ? `The cluster had no token, workload or data in ${subject}. "hypercore token list" shows the scopes.\n`
        : `Deleted ${subject}. Its names are free for a new owner.\n`,
    );
    return exitCode.ok;
  }
  const next =
    "Run this command again afterwards. Until it succeeds, no token can be created for these names.";
  await io.out(formatLines([`Deleted only a part of ${subject}.`, ...remaining, next]));
  return exitCode.failed;
}
