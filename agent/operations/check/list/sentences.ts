/**
 * Formats findings as sentences that name their subjects. Also runs in browsers.
 *
 * @module
 */
import type { Finding } from "../../../../proto/gen/hypercore/v1/loss_pb.ts";
import { someOf } from "../../../../runtime/lib/wording/repeats.ts";
import { afterSubject, sharedOf } from "./grouping.ts";

/**
 * The topics of findings, grouped by the noun for their subject, such as "node". The subjects of all other
 * topics need no noun.
 */
const TOPICS: Readonly<Record<string, readonly Finding["topic"][]>> = {
  node: [
    "node",
    "unreachable",
    "revoked",
    "suspended",
    "condition",
    "runtime",
    "disk",
    "inodes",
    "limit",
    "clock",
    "version",
    "programs",
    "access",
    "port",
    "addresses",
    "tunnel",
    "network",
    "firewall",
    "move",
  ],
  application: ["application", "replicas", "rollout", "folder", "home", "data", "url"],
  workload: ["workload"],
  volume: ["copies", "volume", "restore", "missing", "damage", "deleted-files"],
  domain: ["domain", "certificate"],
  schedule: ["schedule"],
  pool: ["pool"],
  ingress: ["entry"],
};

/**
 * Formats one or more similar results of the health check as a sentence without a full stop, such as `node n1
 * is down`. Also returns the remedy for all of them.
 */
export function statementOf(like: readonly Finding[]): Pick<Finding, "text" | "remedy" | "commands"> {
  const [first] = like;
  const { text, remedy } = like.length === 1 ? first : sharedOf(first);
  return { text: subjectOf(like) + afterSubject(text), remedy, commands: first.commands };
}

function subjectOf(like: readonly Finding[]): string {
  const [{ topic, subject }] = like;
  const noun = Object.entries(TOPICS).find(([, topics]) => topics.includes(topic))?.[0];
  const names = new Set(like.map(({ subject }) => subject));
  if (names.size > 1) {
    return `each of ${noun === undefined || noun === "ingress" ? "" : `the ${noun}s `}${someOf(names)}`;
  }
  if (subject === "cluster") return "the cluster";
  return noun === undefined ? `"${subject}"` : `${noun} ${subject}`;
}
