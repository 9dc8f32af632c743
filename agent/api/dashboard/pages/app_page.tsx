import { useState } from "preact/hooks";
import type { RevisionState, ServiceState } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { ActionButton } from "../components/action.tsx";
import { AgentText } from "../components/agent_text.tsx";
import { api } from "../api.ts";
import { AppBackups } from "./app_backups.tsx";
import { AppCopies } from "./app_copies.tsx";
import { AppLog, type LogChoice } from "./app_log.tsx";
import { AppUsage } from "./app_usage.tsx";
import { Incidents } from "./incident_list.tsx";
import { Readiness, Urls, versionOf } from "./app_list.tsx";
import type { Cluster } from "../cluster.ts";
import { formatTime } from "../format.ts";
import { followRollout } from "../outcomes.ts";
import { removalText } from "./removal_text.ts";
import { linkTo } from "../route.ts";
import { Status } from "../components/status.tsx";
import { ProblemList } from "./problem_list.tsx";
import { useFetched, usePeriod } from "../components/use_fetched.ts";
import { WorkloadTable } from "./workload_list.tsx";
import { consentOf, Differences, previewOf } from "../components/preview.tsx";
import { ServiceActions } from "./service_actions.tsx";

/**
 * How often the application's state is polled, in milliseconds. Polling is needed because a scoped token
 * receives no events.
 */
const REFRESH_MS = 10_000;

/**
 * Page of an application, with addresses, problems, incidents, volume copies, log, replicas and revisions.
 */
export function AppPage({ cluster, name }: { cluster: Cluster; name: string }) {
  const { value: app, problem } = useFetched(
    async (signal) => (await api.apps.list({ application: name }, { signal })).applications[0],
    `${usePeriod(REFRESH_MS)} ${versionOf(cluster, name)}`,
  );
  const replicas = cluster.workloads.values().filter(({ application }) => application === name).toArray();
  const hasData = app?.services.some(({ volumes }) => Object.keys(volumes).length > 0) === true;
  const [log, setLog] = useState<LogChoice>({ service: "" });
  const showLog = (choice: LogChoice) => {
    setLog(choice);
    document.getElementById("log")?.scrollIntoView();
  };
  return (
    <>
      <p class="trail">
        <a href={linkTo("apps")}>Applications</a>
      </p>
      <div class="title">
        <h1>{name}</h1>
        {app && <Status status={app.status} />}
        {app && (
          <div class="actions">
            <AppActions name={name} />
          </div>
        )}
      </div>
      {app && <Urls urls={app.urls} privateUrls={app.privateUrls} />}
      {problem && <p class="problem" role="alert">{problem}</p>}
      {app?.pendingMoves.map((text) => (
        <p key={text}>
          <AgentText text={text} />
        </p>
      ))}
      {app && <ProblemList cluster={cluster} application={app.name} />}
      {app && (
        <>
          <Incidents cluster={cluster} application={name} onShowLog={showLog} />
          <h2>Services</h2>
          <ul class="cards">
            {app.services.map((service) => <ServiceCard key={service.name} name={name} service={service} />)}
          </ul>
          <AppCopies cluster={cluster} app={app} />
          <AppLog cluster={cluster} app={app} choice={log} onChoose={setLog} />
        </>
      )}
      <h2>Replicas</h2>
      <WorkloadTable cluster={cluster} workloads={replicas} empty={<p>No replica is running.</p>} />
      {app && <AppUsage cluster={cluster} application={name} />}
      {hasData && <AppBackups cluster={cluster} application={name} />}
      {app && app.revisions.length > 0 && (
        <>
          <h2>Deployments</h2>
          <ol class="revisions">
            {app.revisions.map((revision) => (
              <Revision
                key={String(revision.number)}
                name={name}
                revision={revision}
                nowMs={cluster.agentTime(Date.now())}
              />
            ))}
          </ol>
        </>
      )}
    </>
  );
}

function ServiceCard({ name, service }: { name: string; service: ServiceState }) {
  return (
    <li class="card">
      <div class="head">
        <strong>{service.name}</strong>
        <Readiness service={service} />
      </div>
      <small>{service.image}</small>
      {service.stopReason !== "" && <p class="problem">{service.name}: {service.stopReason}</p>}
      <ServiceActions application={name} service={service} />
    </li>
  );
}

function Revision(
  { name, revision, nowMs }: {
    name: string;
    revision: RevisionState;
    nowMs: number;
  },
) {
  const { number, createdAtMs, createdBy, cause, commit, status, problem, changes } = revision;
  return (
    <li>
      <div class="head">
        <strong>{String(number)}</strong>
        <Status status={status} />
        <span>{cause} by {createdBy || "–"}</span>
        {commit && (
          <span>
            <code>{commit.id.slice(0, 7)}</code> {commit.subject}
          </span>
        )}
        <time dateTime={new Date(Number(createdAtMs)).toISOString()}>
          {formatTime(Number(createdAtMs), nowMs)}
        </time>
        {status === "replaced" && (
          <ActionButton
            label="Roll back"
            needs="AppService/Rollback"
            title={`Roll ${name} back to revision ${number}?`}
            confirm="Roll back"
            preview={previewOf((_form, call) =>
              api.previews.rollback({ application: name, revision: number }, call)
            )}
            run={async (_form, { plan, report, call }) => {
              const request = { application: name, revision: number, ...consentOf(plan) };
              const { warnings } = await followRollout(api.apps.rollback(request, call), report);
              return { text: `${name} was rolled back to revision ${number}`, warnings };
            }}
          />
        )}
      </div>
      {problem !== "" && (
        <p class="problem">
          <AgentText text={problem} />
        </p>
      )}
      <Differences changes={changes} />
    </li>
  );
}

function AppActions({ name }: { name: string }) {
  return (
    <>
      <ActionButton
        label="Restart all"
        needs="AppService/Restart"
        icon="restart"
        title={`Restart all replicas of ${name}?`}
        confirm="Restart"
        preview={previewOf((_form, call) => api.previews.restart({ application: name }, call))}
        run={async (_form, { report, call }) => {
          const { warnings } = await followRollout(api.apps.restart({ application: name }, call), report);
          return { text: `${name} was restarted`, warnings };
        }}
      />
      <ActionButton
        label="Remove"
        needs="AppService/Remove"
        icon="stop"
        isDestructive
        title={`Remove ${name}?`}
        confirm={`Remove ${name}`}
        preview={previewOf((form, call) =>
          api.previews.remove({ application: name, removeVolumes: form.has("volumes") }, call)
        )}
        run={async (form, { report, call }) => {
          const removeVolumes = form.has("volumes");
          const outcome = await followRollout(
            api.apps.remove({ application: name, removeVolumes }, call),
            report,
          );
          if (location.hash === linkTo("apps", name)) location.hash = linkTo("apps");
          return { text: removalText(name, outcome.volumes), warnings: outcome.warnings };
        }}
      >
        <label class="check">
          <input type="checkbox" name="volumes" /> Also delete its volumes
        </label>
      </ActionButton>
    </>
  );
}
