import { type Answers, type Finding, LossService } from "../../../proto/gen/hypercore/v1/loss_pb.ts";
import { connectApi } from "../../client/mod.ts";
import { checkCode } from "../../exit.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { worstStatus } from "../../../agent/operations/check/list/grouping.ts";
import { checkText } from "../../output/findings.ts";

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
