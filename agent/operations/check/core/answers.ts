/**
 * The three questions with which every report begins: Is everything running? Was data lost? How old is the last backup?
 *
 * @module
 */
import type { AppReport } from "../../../apps/core/problems.ts";
import { isNamedAfter, setAsideFrom } from "../../../../runtime/volumes/names.ts";
import { backupAnswer, type BackupState } from "./backup_answer.ts";
import { dataAnswer, type DataState } from "./data_answer.ts";
import { ownerOf } from "./owner_findings.ts";
import type { Answer, AnswerInput } from "./answer_input.ts";
import type { Owner } from "./outage.ts";
import { runningAnswer, type RunningState } from "./running_answer.ts";
import type { Snapshot } from "./snapshot.ts";

/** The summary at the top of a report; see the protobuf message `Answers`. */
export interface Answers {
  running: Answer<RunningState>;
  data: Answer<DataState>;
  backup: Answer<BackupState>;
  /**
   * Time of the oldest of the volumes' latest backups, in milliseconds since the Unix epoch; zero if no
   * backup is known.
   */
  backupAtMs: number;
}

/**
 * Summaries of whether everything runs, whether data was lost, and how old the last backup is. There is one
 * summary for everything that was checked, and one for each checked application, by name.
 */
export interface AllAnswers {
  answers: Answers;
  applications: Record<string, Answers>;
}

/**
 * Returns the summary (is everything running, was data lost, how old is the last backup) for everything in
 * `knowledge`.
 */
export function answersOf(knowledge: AnswerInput): Answers {
  const { atMs, ...backup } = backupAnswer(knowledge.snapshot);
  return {
    running: runningAnswer(knowledge),
    data: dataAnswer(knowledge),
    backup,
    backupAtMs: atMs,
  };
}

/**
 * Returns the summary for the whole cluster, and for each application. With `includes`, the summaries
 * consider and name only the applications and workloads that it accepts.
 */
export function allAnswers(knowledge: AnswerInput, includes?: (owner: Owner) => boolean): AllAnswers {
  const { snapshot } = knowledge;
  const narrow = narrower(knowledge);
  const applications = knowledge.applications
    .filter(({ name }) => includes?.({ topic: "application", subject: name }) ?? true);
  const workloads = snapshot.workloads.filter((each) => includes?.(ownerOf(each)) ?? true);
  const byApplication = Map.groupBy(workloads, ({ request }) => request.replica?.application);
  return {
    answers: answersOf(includes === undefined ? knowledge : narrow(applications, workloads)),
    applications: Object.fromEntries(
      applications.map((each) => [each.name, answersOf(narrow([each], byApplication.get(each.name) ?? []))]),
    ),
  };
}

/**
 * Returns a function that filters the cluster's data down to the given applications and workloads. The
 * function keeps their volumes, and also the volumes in which old or diverged data of these volumes was set
 * aside.
 */
function narrower({ snapshot, outage, findings = [] }: AnswerInput) {
  const missing = findings.filter(({ topic }) => topic === "missing");
  const byOrigin = Map.groupBy(snapshot.volumes, ({ register: { name } }) => setAsideFrom(name) ?? name);
  return (applications: readonly AppReport[], workloads: Snapshot["workloads"]): AnswerInput => {
    const used = workloads.flatMap(({ volumes }) => volumes);
    // Also take volume names from the services' definitions, because a stopped service has no known workload
    // while its node is down.
    const names = [
      ...used.map(({ register }) => register.name),
      ...applications.flatMap(({ services }) => services).flatMap(({ volumes }) => Object.keys(volumes)),
    ];
    const volumes = [...new Set([...used, ...names.flatMap((name) => byOrigin.get(name) ?? [])])];
    const discarded = snapshot.discarded?.filter(({ name }) =>
      names.includes(name) || applications.some((each) => isNamedAfter(each.name, name))
    );
    return {
      snapshot: { ...snapshot, workloads, volumes, discarded },
      applications,
      outage,
      findings: missing,
    };
  };
}
