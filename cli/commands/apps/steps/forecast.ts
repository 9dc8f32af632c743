import { isOneOf } from "../../../../runtime/lib/one_of.ts";
import { LossService } from "../../../../proto/gen/hypercore/v1/loss_pb.ts";
import { type Api, apiError } from "../../../client/mod.ts";
import type { Io } from "../../../io.ts";
import { adviceText } from "../../../output/findings.ts";
import { printable } from "../../../output/mod.ts";
import type { NotePrinter } from "../deployment/notes.ts";

/**
 * Prints to standard error what would happen to an application if a node died, and which firewalls block it.
 * If the check fails, prints only a warning. If the deployment `hasFailed`, prints only the firewalls, which
 * may be the cause.
 */
export async function printForecast(
  application: string,
  { api, io, notes, hasFailed }: { api: Api; io: Io; notes: Pick<NotePrinter, "print">; hasFailed: boolean },
): Promise<void> {
  try {
    const { findings } = await api.client(LossService).check({ application });
    // Skip the check results that would mislead right after a deployment. A floating IP address may not have
    // moved to the services' node yet, and the deployment itself already reports on its replicas and rollout.
    for (
      const finding of findings.filter(({ topic }) => !isOneOf(topic, ["visitors", "replicas", "rollout"]))
    ) {
      const text = adviceText(finding);
      if (finding.topic === "firewall") {
        await io.err(`warning: the firewall of ${printable(finding.subject)}: ${text}\n`);
      } else if (finding.topic === "closed" && finding.isNote) {
        await notes.print([{ kind: "action", text }]);
      } else if (!hasFailed) {
        const { isForecast } = finding;
        await notes.print([{
          kind: finding.status === "ok" ? "detail" : isForecast ? "warning" : "problem",
          text,
          gist: text.replace(/(?<= )\d+[smhd]\b/g, ""),
          isForClusters: isForecast,
        }]);
      }
    }
  } catch (error) {
    if (!hasFailed) {
      await io.err(`warning: ${apiError(`Cannot check "${application}"`, api, error).message}\n`);
    }
  }
}
