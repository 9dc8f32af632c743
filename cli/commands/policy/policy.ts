import { PolicyParser } from "../../../agent/trust/policy/parse.ts";
import { PolicyError, problemText } from "../../../agent/trust/policy/policy.ts";
import {
  type ExplainResponse,
  type NetworkGrant,
  type NodeVerdict,
  PolicyService,
  type PolicyViolation,
} from "../../../proto/gen/hypercore/v1/policy_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { connectApi } from "../../client/mod.ts";
import { exitCode, UsageError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { formatTable, formatTime, printable } from "../../output/mod.ts";
import type { PortTarget } from "../../parse/values.ts";
import { spawnRequest } from "../../options/spawn.ts";
import { readPolicy } from "../../options/policy_file.ts";

/** Runs `hypercore policy check FILE…`. Prints all problems with their lines, and exits with 1 if there are any. */
export async function policyCheck(
  files: readonly string[],
  options: { json?: true },
  io: Io,
): Promise<number> {
  const parser = new PolicyParser();
  const reports = files.map((file) => checkFile(file, parser, io));
  if (options.json) await io.out(`${JSON.stringify(reports, null, 2)}\n`);
  else {
    for (const { file, valid, name, mode, id, problems, notes } of reports) {
      if (valid) await io.out(`${file}: valid, policy "${name}" (${mode}), ${id}\n`);
      for (const problem of problems) await io.err(`${file}: ${printable(problemText(problem), MAX_LINE)}\n`);
      for (const note of notes) await io.err(`${file}: note: ${note}\n`);
    }
  }
  return reports.every(({ valid }) => valid) ? exitCode.ok : exitCode.failed;
}

/** Runs `hypercore policy show`. Prints the cluster policy that the agent applies. */
export async function policyShow(options: ClientOptions & { json?: true }, io: Io): Promise<void> {
  const api = connectApi(options, io);
  const { policyId, name, mode, description, source, loadedAtMs, reloadError, policyJson } = await api.client(
    PolicyService,
  ).get({}).catch(api.failure("Cannot show the policy"));
  if (options.json) {
    const policy = policyId === "" ? null : JSON.parse(policyJson);
    const loadedAt = policyId === "" ? null : formatTime(loadedAtMs);
    await io.out(
      `${JSON.stringify({ id: policyId, name, mode, source, loadedAt, reloadError, policy }, null, 2)}\n`,
    );
    return;
  }
  if (policyId === "") {
    await io.out("no policy: every node accepts any workload for which it has capacity\n");
    return;
  }
  await io.out(`${name} (${mode}) ${policyId}\n`);
  if (description !== "") await io.out(`${printable(description, MAX_LINE)}\n`);
  await io.out(`${source}, read ${formatTime(loadedAtMs)}\n`);
  if (reloadError !== "") {
    await io.err(
      `hypercore: the policy file could not be reloaded, so its last valid version applies: ${
        printable(reloadError, MAX_LINE)
      }\n`,
    );
  }
}

export interface ExplainOptions extends ClientOptions {
  imageRef?: string;
  image?: string;
  cpu?: number;
  mem?: number;
  ports?: Map<number, PortTarget>;
  env?: string[];
  label?: [string, string][];
  runtime?: string;
  alone?: true;
  json?: true;
}

/**
 * Runs `hypercore policy explain [FILE] --image REF`. Prints for each node whether the policy admits the workload there. Exits with
 * 1 if no node is eligible.
 */
export async function policyExplain(
  file: string | undefined,
  options: ExplainOptions,
  io: Io,
): Promise<number> {
  if ((options.imageRef ?? options.image) === undefined) throw new UsageError("which image? Give --image");
  if (options.alone && file === undefined) {
    throw new UsageError("--alone: needs a policy file");
  }
  const policy = await readPolicy(file, io);
  const api = connectApi(options, io);
  // Send only the names of environment variables. Their values do not affect how placement policies are
  // evaluated.
  const env = (options.env ?? []).map((entry) => `${entry.split("=", 1)[0]}=`);
  const request = { ...spawnRequest([], options, {}), env, ...policy };
  const answer = await api.client(PolicyService).explain(
    { request, alone: options.alone === true },
  ).catch(api.failure(`Cannot explain "${request.imageRef}"`));
  await io.out(options.json ? `${JSON.stringify(explainJson(answer), null, 2)}\n` : explainText(answer));
  return answer.nodes.some(({ admitted }) => admitted) ? exitCode.ok : exitCode.failed;
}

/** Maximum length of a printed message. */
const MAX_LINE = 4_000;

function checkFile(file: string, parser: PolicyParser, io: Io) {
  try {
    const { policy: { id, name, mode }, notes } = parser.parseFile(io.readTextFile(file), file);
    return { file, valid: true, id, name, mode, problems: [], notes };
  } catch (error) {
    const message = reasonOf(error);
    const problems = error instanceof PolicyError ? error.problems : [{ path: "", message }];
    return { file, valid: false, problems, notes: [] };
  }
}

function explainText(answer: ExplainResponse): string {
  const { name, mode, rules, requestViolations, nodes } = answer;
  const header = name === "" ? "no policy" : `policy ${name} (${mode})`;
  const asked = rules.length === 0 ? [] : [`node rules: ${rules.join("; ")}`];
  const lines = [
    header,
    ...asked,
    ...networkLines(answer.network),
    ...requestViolations.map((violation) => `the request: ${violationText(violation)}`),
    ...nodes.length === 0 ? ["there is no node"] : [],
  ].map((line) => `${printable(line, MAX_LINE)}\n`);
  const table = formatTable(
    ["NODE", "ACCEPTS", "SCORE", "BREAKDOWN", "WHY"],
    nodes.map((node) => [
      node.name,
      node.admitted ? "yes" : "no",
      node.score.toFixed(3),
      node.terms.map(({ name, weight, value }) => `${name} ${value.toFixed(2)}×${weight.toFixed(2)}`).join(
        " ",
      ),
      whyText(node, { rules, requestViolations }),
    ]),
  );
  return lines.join("") + (nodes.length === 0 ? "" : `\n${table}`);
}

function whyText(
  { admitted, violations }: NodeVerdict,
  { rules, requestViolations }: Pick<ExplainResponse, "rules" | "requestViolations">,
): string {
  if (violations.length > 0) return violations.map(violationText).join("; ");
  if (!admitted && requestViolations.length > 0) return "the request violates the policy";
  return rules.length === 0
    ? "no rules apply"
    : `meets ${rules.length === 1 ? "the rule" : `all ${rules.length} rules`}`;
}

function violationText({ rule, reason, advisory }: PolicyViolation): string {
  return `${rule}: ${reason}${advisory ? " (not enforced)" : ""}`;
}

function networkLines(network: NetworkGrant | undefined): string[] {
  if (network === undefined) return [];
  const { limitsEgress, egress, limitsIngress, ingressPorts } = network;
  return [
    ...limitsEgress ? [`allowed egress: ${egress.join("; ") || "nothing"}`] : [],
    ...limitsIngress ? [`allowed ingress ports: ${ingressPorts.join(", ") || "none"}`] : [],
  ];
}

function explainJson({ policyId, name, mode, rules, requestViolations, network, nodes }: ExplainResponse) {
  const violation = ({ rule, reason, advisory, policy }: PolicyViolation) => ({
    rule,
    reason,
    advisory,
    policy,
  });
  return {
    policy: { id: policyId, name, mode },
    rules,
    request: requestViolations.map(violation),
    egress: network?.limitsEgress ? network.egress : null,
    ingressPorts: network?.limitsIngress ? network.ingressPorts : null,
    nodes: nodes.map((node) => ({
      id: node.id,
      name: node.name,
      admitted: node.admitted,
      score: node.score,
      terms: node.terms.map(({ name, weight, value, measured }) => ({
        name,
        weight,
        value,
        measured: measured ?? null,
      })),
      violations: node.violations.map(violation),
    })),
  };
}
