import { type Answers, type Finding, LossService } from "../../../proto/gen/hypercore/v1/loss_pb.ts";
import { type Api, apiError, connectApi } from "../../client/mod.ts";
import { checkCode } from "../../exit.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { worstStatus } from "../../../agent/operations/check/list/grouping.ts";
import { adviceText, checkText } from "../../output/findings.ts";
import { printable } from "../../output/mod.ts";
import type { NotePrinter } from "../apps/deployment/notes.ts";

/** Runs `hypercore check [APP]`. Returns the exit code of a monitoring plugin; see {@linkcode checkCode}. */
export async function check(
  application: string | undefined,
  options: ClientOptions & { all?: true; json?: true },
  io: Io,
): Promise<number> {
  const api = connectApi(options, io);
  const report = await api.client(LossService).check({ application, triesContainers: true })
    .catch(api.failure("Cannot check the cluster"));
  const { findings } = report;
  const status = worstStatus(findings);
  if (options.json) {
    const answers = report.answers && answersJson(report.answers);
    await io.out(`${JSON.stringify({ status, answers, findings: findings.map(findingJson) }, null, 2)}\n`);
  } else {
    await io.out(checkText(report, { isWhole: options.all === true }));
  }
  return checkCode[status];
}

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
      const finding of findings.filter(({ topic }) => !["visitors", "replicas", "rollout"].includes(topic))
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

function answersJson({ running, data, backup, backupAtMs }: Answers) {
  const json = (answer: Answers["running"]) => ({ state: answer?.state, text: answer?.text });
  const at = backupAtMs > 0 ? new Date(backupAtMs).toISOString() : undefined;
  return { running: json(running), data: json(data), backup: { ...json(backup), at } };
}

function findingJson(finding: Finding) {
  const { status, topic, subject, text, remedy, commands, outcome, maxLossMs, cause } = finding;
  return {
    status,
    topic,
    subject,
    cause: cause || undefined,
    isForecast: finding.isForecast || undefined,
    isNote: finding.isNote || undefined,
    outcome: outcome || undefined,
    maxLossSeconds: Math.ceil(Number(maxLossMs) / 1000) || undefined,
    text,
    remedy: remedy || undefined,
    commands: commands.length > 0 ? commands : undefined,
  };
}
