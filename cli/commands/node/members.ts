import {
  ClusterAdminService,
  type Member,
  type Unconfirmed,
} from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { compareTexts } from "../../../runtime/lib/text.ts";
import { connectApi } from "../../client/mod.ts";
import { CommandError, exitCode, UsageError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { printDone } from "../../output/done.ts";
import { memberJson } from "../../output/json.ts";
import { formatTable, printable, terminalWidth } from "../../output/mod.ts";

const STATUSES: readonly string[] = ["alive", "leaving", "left", "failed"];

/** Runs `hypercore node list`. Prints the members of the cluster. */
export async function members(
  options: ClientOptions & { json?: true; status?: string; detailed?: true },
  io: Io,
): Promise<void> {
  if (options.status !== undefined && !STATUSES.includes(options.status)) {
    throw new UsageError(`--status: "${options.status}" is not one of ${STATUSES.join(", ")}`);
  }
  const api = connectApi(options, io);
  const answer = await api.client(ClusterAdminService).members({}).catch(api.failure("Cannot list members"));
  const wanted = answer.members.filter((member) =>
    options.status === undefined || member.status === options.status
  );
  wanted.sort((a, b) => compareTexts(a.name, b.name));
  if (options.json) {
    await io.out(`${JSON.stringify(wanted.map(memberJson), null, 2)}\n`);
    return;
  }
  const hasIngress = answer.members.some(({ entry }) => entry.length > 0);
  const header = [
    "NAME",
    "ID",
    "ADDRESS",
    "STATUS",
    ...hasIngress ? ["ENTRY"] : [],
    "KIND",
    "VERSION",
    "VERIFIED",
    "WORKLOADS",
    "RTT",
    "TUNNEL",
  ];
  await io.out(formatTable(
    options.detailed ? [...header, "TAGS"] : header,
    wanted.map((member) => [
      member.isSelf ? `${member.name}*` : member.name,
      member.id,
      member.address,
      [
        member.status,
        ...member.conditions.map((each) => `bad-${each}`),
        ...member.cordoned ? ["cordoned"] : [],
      ].join(),
      ...hasIngress ? [ingressText(member)] : [],
      member.kind,
      member.agentVersion,
      member.verified ? "yes" : "no",
      String(member.workloads),
      member.rttMs === undefined ? "" : `${member.rttMs.toFixed(1)} ms`,
      tunnelText(member),
      ...options.detailed ? [tagsText(member)] : [],
    ]),
    {
      width: options.detailed ? undefined : terminalWidth(io),
      optional: ["ADDRESS", "WORKLOADS", "TUNNEL", "RTT", "VERSION", "VERIFIED", "KIND", "ID"],
    },
  ));
  if (!answer.encrypted) await io.err("gossip is not encrypted\n");
  if (answer.tunnelFailure) await io.err(`warning: ${printable(answer.tunnelFailure, MAX_LINE)}\n`);
}

/**
 * Returns a member's ingress status for the table: the addresses that it holds, or else "standby" or
 * "failing".
 */
function ingressText({ entry, status }: Member): string {
  const held = entry.filter(({ isHolder }) => isHolder).map(({ subject }) => subject).join(",");
  if (held !== "" || entry.length === 0 || status !== "alive") return held;
  return entry.some(({ problem }) => problem !== "") ? "failing" : "standby";
}

function tunnelText({ tunnel }: Member): string {
  if (tunnel === undefined) return "";
  const { status, kind, mtu, port, reason } = tunnel;
  if (status === "up") return `${kind}, MTU ${mtu}`;
  if (status === "silent") return `no response on ${port}/udp`;
  return status === "unusable" ? `none: ${reason}` : "not probed";
}

function tagsText({ tags }: Member): string {
  return Object.entries(tags).sort(([a], [b]) => compareTexts(a, b)).map(([key, value]) => `${key}=${value}`)
    .join(",");
}

/**
 * Maximum length of an output line, in characters. It is generous, because a line can contain a long name
 * twice: in the problem and in its remedy.
 */
const MAX_LINE = 600;

type Options = ClientOptions & { json?: true };

/**
 * Runs `hypercore node revoke NODE`. Excludes a node from the cluster permanently, and rotates the cluster's
 * keys. Exits with 1 if a member has not received the new keys yet.
 */
export async function revoke(node: string, options: Options, io: Io): Promise<number> {
  const api = connectApi(options, io);
  const answer = await api.client(ClusterAdminService).revoke({ node })
    .catch(api.failure(`Cannot revoke "${node}"`));
  const { nodeId, missing, workloads } = answer;
  const enrolled = answer.enrolled.map(({ id, name }) => ({ id, name }));
  const exposed = answer.exposed.map(({ subject, remedy }) => ({ subject, remedy }));
  const unconfirmed = answer.unconfirmed.map(plain);
  if (options.json) {
    await io.out(
      `${JSON.stringify({ nodeId, missing, exposed, enrolled, unconfirmed, workloads }, null, 2)}\n`,
    );
  } else {
    const written = (isQuarantined: boolean) =>
      unconfirmed.filter(({ suspended }) => suspended === isQuarantined)
        .map(({ subject, detail }) => detail === "" ? subject : `${subject}: ${detail}`);
    const confirm = `"${commandLine`hypercore node confirm ${printable(unconfirmed[0]?.node ?? "")}`}"`;
    await io.out([
      `revoked ${nodeId}; the other members have new keys\n`,
      section(
        "the revoked node added these members; revoke any that you do not recognize",
        enrolled.map(({ id, name }) => `${id} ${name}`),
      ),
      section(
        `the revoked node made these changes, which are quarantined until you run ${confirm}`,
        written(true),
      ),
      section("the revoked node made these changes, which stay in force; check them", written(false)),
      section(
        "the revoked node's workloads can start on other nodes; stop any that you do not recognize",
        workloads,
      ),
      section(
        "the revoked node could read these secrets; replace them",
        exposed.map(({ subject, remedy }) => `${subject}: ${remedy}`),
      ),
    ].join(""));
  }
  for (const text of answer.warnings) await io.err(`warning: ${printable(text)}\n`);
  if (missing.length === 0) return exitCode.ok;
  throw new CommandError(
    `${missing.join(", ")} did not get the new keys; each node fetches the keys when it is reachable again`,
  );
}

/**
 * Runs `hypercore node review [NODE]`. Lists the records that revoked nodes wrote and that nobody has
 * confirmed.
 */
export async function review(node: string | undefined, options: Options, io: Io): Promise<void> {
  const api = connectApi(options, io);
  const { unconfirmed } = await api.client(ClusterAdminService).review({ node })
    .catch(api.failure("Cannot list what revoked nodes wrote"));
  const rows = unconfirmed.map((
    { node, subject, suspended, detail },
  ) => [node, subject, suspended ? "quarantined" : "in force", detail]);
  await io.out(options.json ? json(unconfirmed) : formatTable(["NODE", "SUBJECT", "STATE", "DETAIL"], rows));
}

/**
 * Runs `hypercore node confirm|discard NODE [SUBJECT…]`. Confirms or discards records that a revoked node
 * wrote, and prints their subjects.
 */
export async function decide(
  { verb, node, subjects }: { verb: "confirm" | "discard"; node: string; subjects: string[] },
  options: Options,
  io: Io,
): Promise<number> {
  const api = connectApi(options, io);
  const { unconfirmed } = await api.client(ClusterAdminService)[verb]({ node, subjects })
    .catch(api.failure(`Cannot ${verb} what "${node}" wrote`));
  await io.out(
    options.json ? json(unconfirmed) : unconfirmed.map(({ subject }) => `${printable(subject)}\n`).join(""),
  );
  const count = unconfirmed.length === 1 ? "1 change" : `${unconfirmed.length} changes`;
  await printDone(
    `${verb === "confirm" ? "Confirmed" : "Discarded"} ${count} that ${node} made.`,
    io,
    options,
  );
  return exitCode.ok;
}

/**
 * Formats a heading with indented lines, or returns an empty string if there are no lines. The lines are
 * sanitized, because they may come from a hostile node.
 */
function section(heading: string, lines: readonly string[]): string {
  return lines.length === 0
    ? ""
    : `${heading}:\n${lines.map((line) => `  ${printable(line, MAX_LINE)}\n`).join("")}`;
}

function plain({ node, subject, detail, suspended }: Unconfirmed) {
  return { node, subject, detail, suspended };
}

function json(unconfirmed: readonly Unconfirmed[]): string {
  return `${JSON.stringify(unconfirmed.map(plain), null, 2)}\n`;
}
