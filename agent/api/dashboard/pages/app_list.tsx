import type { AppState, ServiceState } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { AgentText } from "../components/agent_text.tsx";
import { api } from "../api.ts";
import { caller } from "../caller.ts";
import type { Cluster } from "../cluster.ts";
import { linkTo } from "../route.ts";
import { Icon } from "../components/icon.tsx";
import { Status } from "../components/status.tsx";
import { useFetched } from "../components/use_fetched.ts";

/** Page that lists all applications, with the replicas of each service. */
export function AppList({ cluster }: { cluster: Cluster }) {
  return (
    <>
      <h1>Applications</h1>
      <AppCards cluster={cluster} />
    </>
  );
}

/**
 * Shows a card for each application. If there are more than `limit`, applications that are not running come
 * first, and a link replaces the remaining cards.
 */
export function AppCards({ cluster, limit = Infinity }: { cluster: Cluster; limit?: number }) {
  const { value, problem } = useFetched(
    async (signal) => (await api.apps.list({}, { signal })).applications,
    versionOf(cluster),
  );
  const all = value ?? [];
  const shown = all.length <= limit
    ? all
    : all.toSorted((a, b) => Number(isServing(a)) - Number(isServing(b))).slice(0, limit);
  return (
    <>
      {problem && <p class="problem" role="alert">{problem}</p>}
      {value?.length === 0 && (
        <p class="empty">
          No application {caller.scope !== "" && `of “${caller.scope}” `}yet.{" "}
          {caller.may("AppService/Deploy") && (
            <>
              <code>hypercore up</code> starts the one in your <code>compose.yaml</code>.
            </>
          )}
        </p>
      )}
      <ul class="cards wide">{shown.map((app) => <AppCard key={app.name} app={app} />)}</ul>
      {shown.length < all.length && (
        <p>
          <a href={linkTo("apps")}>All {all.length} applications</a>
        </p>
      )}
    </>
  );
}

function AppCard(
  { app: { name, status, problem, revision, services, urls, privateUrls } }: { app: AppState },
) {
  return (
    <li class="card">
      <div class="head">
        <a href={linkTo("apps", name)}>{name}</a>
        <Status status={status} />
      </div>
      {problem !== "" && (
        <p class="problem">
          <AgentText text={problem} />
        </p>
      )}
      <ul class="services">
        {services.map((service) => (
          <li key={service.name}>
            <span>{service.name}</span>
            <small>{service.image}</small>
            <Readiness service={service} />
          </li>
        ))}
      </ul>
      <small>Revision {String(revision)}</small>
      <Urls urls={urls} privateUrls={privateUrls} />
    </li>
  );
}

/** Says how many replicas of a service are ready. */
export function Readiness({ service: { ready, replicas, sleeping, schedule } }: { service: ServiceState }) {
  if (schedule) return <span class="idle">scheduled: {schedule}</span>;
  if (replicas === 0) return <span class="idle">no replicas</span>;
  return (
    <span class={ready < replicas ? "warn" : "good"}>
      {ready} of {replicas} ready{sleeping > 0 && `, ${sleeping} sleeping`}
    </span>
  );
}

/** Links to the addresses of an application. */
export function Urls({ urls, privateUrls }: Pick<AppState, "urls" | "privateUrls">) {
  if (urls.length === 0) return null;
  return (
    <p class="urls">
      <Icon name="globe" />
      {urls.map((url) => (
        <span key={url}>
          {/^https?:\/\//.test(url)
            ? <a href={url} rel="noreferrer" target="_blank">{url.split("//")[1]}</a>
            : url}
          {privateUrls.includes(url) && <PrivateMark />}
        </span>
      ))}
    </p>
  );
}

/** Marks the URL before it as private. */
export function PrivateMark() {
  return <small title="For clients on a node or in a private network">&nbsp;(private)</small>;
}

/**
 * Returns a version for {@linkcode useFetched} that changes with the replicas and rollouts of an application, or of all
 * applications if none is given.
 */
export function versionOf(cluster: Cluster, application?: string): string {
  const replicas = cluster.workloads.values().filter((each) =>
    each.application !== "" && (application === undefined || each.application === application)
  ).map(({ id, status, health }) => `${id} ${status} ${health}`);
  const notes = cluster.events.filter(({ event }) => event.case === "note").length;
  return `${[...replicas].sort().join()} ${notes} ${cluster.connections} ${
    cluster.downNodes.map(({ id }) => id)
  }`;
}

function isServing({ status }: AppState): boolean {
  return status === "running" || status === "sleeping";
}
