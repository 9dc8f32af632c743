import { useState } from "preact/hooks";
import type {
  RevisionState,
  ServiceChange,
  ServiceState,
} from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { tagOf } from "../../../../runtime/lib/error_tags.ts";
import { ActionButton } from "../components/action.tsx";
import { api } from "../api.ts";
import { AppBackups } from "./app_backups.tsx";
import { AppCopies } from "./app_copies.tsx";
import { AppLog, type LogChoice } from "./app_log.tsx";
import { Incidents } from "./incident_list.tsx";
import { Urls, versionOf } from "./app_list.tsx";
import type { Cluster } from "../cluster.ts";
import { formatCount, formatTime } from "../format.ts";
import { followRollout } from "../outcomes.ts";
import { removalText } from "./removal_text.ts";
import { linkTo } from "../route.ts";
import { Status } from "../components/status.tsx";
import { ProblemList } from "./problem_list.tsx";
import { useFetched, usePeriod } from "../components/use_fetched.ts";
import { WorkloadTable } from "./workload_list.tsx";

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
      {app?.pendingMoves.map((text) => <p key={text}>{text}</p>)}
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
      {hasData && <AppBackups application={name} />}
      {app && app.revisions.length > 0 && (
        <>
          <h2>Deployments</h2>
          <ol class="revisions">
            {app.revisions.map((revision) => (
              <Revision
                key={String(revision.number)}
                name={name}
                revision={revision}
                hasData={hasData}
                nowMs={cluster.agentTime(Date.now())}
              />
            ))}
          </ol>
        </>
      )}
    </>
  );
}

const SHARED_WRITES = "The replicas would write to the same data. That can corrupt the data, unless the " +
  "program is made for several writers. If it is, tick the box, and scale again.";

function ServiceCard({ name, service }: { name: string; service: ServiceState }) {
  const { replicas, ready, image } = service;
  return (
    <li class="card">
      <div class="head">
        <strong>{service.name}</strong>
        <span class={ready < replicas ? "warn" : "good"}>{ready} of {replicas} ready</span>
      </div>
      <small>{image}</small>
      <ActionButton
        label="Scale"
        title={`Scale ${service.name} of ${name}`}
        confirm="Scale"
        run={async (form, { report, call }) => {
          const count = Number(form.get("replicas"));
          const request = {
            application: name,
            replicas: { [service.name]: count },
            allowsSharedWrites: form.has("sharedWrites"),
          };
          const { warnings } = await followRollout(api.apps.scale(request, call), report).catch((cause) => {
            if (tagOf(cause) !== "shared-writes") throw cause;
            throw new Error(SHARED_WRITES, { cause });
          });
          return { text: `${service.name} has ${formatCount(count, "replica")}`, warnings };
        }}
      >
        <label>
          Replicas <input name="replicas" type="number" min="0" max="1000" defaultValue={replicas} required />
        </label>
        {Object.keys(service.volumes).length > 0 && (
          <label class="check">
            <input type="checkbox" name="sharedWrites" /> Let the replicas write to the same data
          </label>
        )}
      </ActionButton>
    </li>
  );
}

function Revision(
  { name, revision, hasData, nowMs }: {
    name: string;
    revision: RevisionState;
    hasData: boolean;
    nowMs: number;
  },
) {
  const { number, createdAtMs, createdBy, cause, status, problem, changes } = revision;
  return (
    <li>
      <div class="head">
        <strong>{String(number)}</strong>
        <Status status={status} />
        <span>{cause} by {createdBy || "–"}</span>
        <time dateTime={new Date(Number(createdAtMs)).toISOString()}>
          {formatTime(Number(createdAtMs), nowMs)}
        </time>
        {status === "replaced" && (
          <ActionButton
            label="Roll back"
            title={`Roll ${name} back to revision ${number}?`}
            confirm="Roll back"
            run={async (form, { report, call }) => {
              const request = {
                application: name,
                revision: number,
                acceptsLaterData: form.has("later-data"),
                acceptsWeakerRoutes: form.has("weaker-routes"),
              };
              const { warnings } = await followRollout(api.apps.rollback(request, call), report);
              return { text: `${name} was rolled back to revision ${number}`, warnings };
            }}
          >
            <p>The services get their earlier images and settings. Their data stays as it is.</p>
            {hasData && (
              <label>
                <input type="checkbox" name="later-data" />{" "}
                Start an earlier image even on data that a later image may have changed
              </label>
            )}
            <label>
              <input type="checkbox" name="weaker-routes" />{" "}
              Roll back even if a route loses an allow list, a password or another protection
            </label>
          </ActionButton>
        )}
      </div>
      {problem !== "" && <p class="problem">{problem}</p>}
      <Differences changes={changes} />
    </li>
  );
}

/** List of the services that a revision changes, with the old and new values of their fields. */
function Differences({ changes }: { changes: readonly ServiceChange[] }) {
  const changed = changes.filter(({ action }) => action !== "keep");
  return (
    <ul class="changes">
      {changed.map(({ service, action, fields }) => (
        <li key={service}>
          <strong>{service}</strong> {action}
          {fields.map(({ field, before, after }) => (
            <div key={field}>
              <code>{field}</code> {before !== "" && <del>{before}</del>} {after !== "" && <ins>{after}</ins>}
            </div>
          ))}
        </li>
      ))}
    </ul>
  );
}

function AppActions({ name }: { name: string }) {
  return (
    <>
      <ActionButton
        label="Restart"
        icon="restart"
        title={`Restart all replicas of ${name}?`}
        confirm="Restart"
        run={async (_form, { report, call }) => {
          const { warnings } = await followRollout(api.apps.restart({ application: name }, call), report);
          return { text: `${name} was restarted`, warnings };
        }}
      >
        <p>
          They restart one at a time, and keep their files and images. A service with one replica is down
          meanwhile.
        </p>
      </ActionButton>
      <ActionButton
        label="Remove"
        icon="stop"
        isDestructive
        title={`Remove ${name}?`}
        confirm={`Remove ${name}`}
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
        <p>All its replicas stop, and its revisions are deleted.</p>
        <label class="check">
          <input type="checkbox" name="volumes" />{" "}
          Also delete its volumes with their data, except the project's directories
        </label>
      </ActionButton>
    </>
  );
}
