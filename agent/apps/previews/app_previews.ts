import { create } from "@bufbuild/protobuf";
import type { ServiceImpl } from "@connectrpc/connect";
import type { Plan } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import {
  type Preview,
  PreviewSchema,
  type PreviewService,
  QuestionSchema,
} from "../../../proto/gen/hypercore/v1/preview_pb.ts";
import { countOf } from "../../../runtime/lib/wording/amounts.ts";
import { someOf } from "../../../runtime/lib/wording/repeats.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { isRunning } from "../../cluster/core/instances.ts";
import type { AppChanges } from "../changes/app_changes.ts";
import { limitRollback, optionsOf } from "../service/app_service.ts";
import type { AppStore } from "../store/app_store.ts";
import type { AppBackups } from "../backups/mod.ts";
import { serviceOf } from "../lifecycle/confirmed_stops.ts";
import { type ChangeConsent, CONSENT_QUESTIONS, MissingConsent } from "../validation/consent.ts";
import type { Change, ChangeOptions } from "../changes/types.ts";
import { withDependencies } from "../core/releases.ts";
import type { RestartStep } from "../core/restart_plan.ts";
import type { ReplicaStops } from "../lifecycle/replica_stops.ts";
import type { Restarts } from "../lifecycle/restarts.ts";

export interface AppPreviewsOptions {
  changes: Pick<AppChanges, "scale" | "rollback" | "revive" | "planRemoval">;
  backups: Pick<AppBackups, "previewBackup" | "previewRestore">;
  replicaStops: Pick<ReplicaStops, "planStop">;
  restarts: Pick<Restarts, "steps">;
  store: Pick<AppStore, "releases">;
  core: Pick<ClusterCore, "replicas">;
}

type AppMethod = "scale" | "rollback" | "start" | "stop" | "restart" | "remove" | "backup" | "restore";

const PREVIEW: ChangeOptions = { isDryRun: true, isPreview: true };

/** Returns the previews of the actions on applications. Each one runs the checks of the action itself. */
export function appPreviews(
  { changes, backups, replicaStops, restarts, store, core }: AppPreviewsOptions,
): Pick<ServiceImpl<typeof PreviewService>, AppMethod> {
  return {
    scale: ({ application, replicas }, context) =>
      previewChange((options) => changes.scale(application, replicas, { ...optionsOf(context), ...options })),
    rollback({ application, revision, choices }, context) {
      const { scope } = optionsOf(context);
      return previewChange((options) =>
        changes.rollback(application, Number(revision), {
          ...optionsOf(context),
          ...options,
          choices,
          check: (restored, present) => scope && limitRollback(restored, { present, scope }),
        })
      );
    },
    async start({ application, services, reruns, areDependencies }, context) {
      const preview = await previewChange((options) =>
        changes.revive(application, services, { ...optionsOf(context), ...options, reruns, areDependencies })
      );
      const wanted = withDependencies(store.releases(application).map(({ service }) => service), services);
      const stopped = core.replicas(application).filter(({ workload }) => workload.status === "stopped")
        .map(serviceOf).filter((name) => services.length === 0 || wanted.includes(name));
      if (stopped.length > 0) preview.notes.unshift(`${someOf(stopped)} will start again`);
      return preview;
    },
    stop({ application, services }) {
      const { all, instances } = replicaStops.planStop(application, services);
      const stopped = instances.map(serviceOf);
      if (stopped.length === 0) return { notes: ["nothing will change, because no replica is running"] };
      const running = core.replicas(application).filter(({ workload }) => isRunning(workload)).map(serviceOf);
      return {
        notes: [
          `${someOf(stopped)} will be down until the next start or deployment. No files are deleted`,
          ...all.filter(({ name }) => running.includes(name) && !stopped.includes(name)).flatMap((
            { name, dependsOn },
          ) => {
            const needed = dependsOn.map(({ service }) => service).filter((each) => stopped.includes(each));
            return needed.length === 0
              ? []
              : `${name} will keep running, but it depends on ${someOf(needed)}`;
          }),
        ],
      };
    },
    restart({ application, service, furtherServices }, context) {
      const services = [service, ...furtherServices].filter((name) => name !== "");
      return { notes: restartNotes(restarts.steps(application, { ...optionsOf(context), services })) };
    },
    remove({ application, removeVolumes: removesVolumes }) {
      const { plan, volumes } = changes.planRemoval(application, { removesVolumes });
      const kept = volumes().filter(({ keptFor }) => !removesVolumes || keptFor !== undefined)
        .map(({ name, coveredFolder }) => coveredFolder ?? name);
      const preview = previewOf(plan);
      preview.notes.push("all replicas will stop, and the application's revisions will be deleted");
      if (kept.length > 0) preview.notes.push(`the data in ${someOf(kept)} will be kept`);
      return preview;
    },
    backup: ({ application }, context) => backups.previewBackup(application, optionsOf(context).scope),
    restore: ({ application, from, atMs, offsite }, context) =>
      backups.previewRestore(application, {
        ...optionsOf(context),
        atMs: Number(atMs) || undefined,
        isOffsite: offsite,
        from: from || undefined,
      }),
  };
}

/** Makes dry runs of a change until it lacks no consent. Returns its plan, with a question for each consent. */
async function previewChange(change: (options: ChangeOptions) => Promise<Change>): Promise<Preview> {
  const consent: ChangeConsent = {};
  const questions: Preview["questions"] = [];
  for (;;) {
    try {
      const { plan } = await change({ ...PREVIEW, ...consent });
      return { ...previewOf(plan), questions };
    } catch (error) {
      if (!(error instanceof MissingConsent)) throw error;
      const question = CONSENT_QUESTIONS.find(({ tag, field }) => tag === error.tag && !consent[field]);
      if (question === undefined) throw error;
      const { text, field } = question;
      questions.push(create(QuestionSchema, { text, field, explanation: error.explanation }));
      consent[field] = true;
    }
  }
}

function previewOf({ changes, notes, details, warnings }: Plan): Preview {
  return create(PreviewSchema, { changes, notes: [...notes, ...details], warnings });
}

/** Returns a sentence for each service that a restart affects, including the dependents of the named ones. */
function restartNotes(steps: readonly RestartStep[]): string[] {
  const releases = new Map(
    steps.flatMap((step) => step.kind === "rerun" ? [] : step.replica.release)
      .map((release) => [release.service.name, release]),
  );
  const notes = Array.from(
    releases,
    ([name, { replicaIds: { length } }]) =>
      length === 1
        ? `${name} will be down while its only replica restarts`
        : `the ${length} replicas of ${name} will restart one at a time`,
  );
  const reruns = steps.flatMap((step) => step.kind === "rerun" ? step.ids : []).length;
  if (reruns > 0) notes.push(`${countOf(reruns, "finished replica")} will run again`);
  return notes;
}
