// The dashboard: a browser application that uses the API like any other client. The agent serves the bundle.
// connection.ts keeps the state of the cluster (cluster.ts, metrics.ts) up to date. pages/ has the view of
// each route, and components/ has the shared components.

import { type ComponentChildren, render } from "preact";
import { useCallback, useEffect, useReducer, useRef, useState } from "preact/hooks";
import { Icon, type IconName } from "./components/icon.tsx";
import { ActionArea } from "./components/action.tsx";
import { actions } from "./components/actions.ts";
import { KnownVolumes } from "./components/agent_text.tsx";
import type { Cluster } from "./cluster.ts";
import { formatTime } from "./format.ts";
import { Connection } from "./connection.ts";
import { AppList } from "./pages/app_list.tsx";
import { AppPage } from "./pages/app_page.tsx";
import { DomainList } from "./pages/domain_list.tsx";
import { Login } from "./pages/login.tsx";
import { NodePage } from "./pages/node_page.tsx";
import { Overview } from "./pages/overview.tsx";
import { Timeline } from "./pages/timeline.tsx";
import { VolumeList } from "./pages/volume_list.tsx";
import { WorkloadList } from "./pages/workload_list.tsx";
import { WorkloadPage } from "./pages/workload_page.tsx";
import { linkTo, type Route, useRoute } from "./route.ts";
import { logInByLink, logOut } from "./api.ts";

/**
 * Root component of the dashboard: the login page, or the view of the current route. `problem` is the error message of a failed
 * login link, otherwise empty.
 */
function App({ connection, problem }: { connection: Connection; problem: string }) {
  const [, draw] = useReducer((count: number) => count + 1, 0);
  const [run, restart] = useState(0);
  const route = useRoute();
  useEffect(() => connection.listen(() => draw(undefined)), [connection]);
  useEffect(() => void connection.run(), [connection, run]);
  const onLogin = useCallback(() => restart((count) => count + 1), []);

  if (connection.status === "logged-out") return <Login onLogin={onLogin} reason={problem} />;
  return (
    <KnownVolumes>
      <Frame route={route} connection={connection}>
        <View route={route} connection={connection} />
      </Frame>
    </KnownVolumes>
  );
}

function View({ route: [view, name], connection: { cluster } }: { route: Route; connection: Connection }) {
  switch (view) {
    case undefined:
      return <Overview cluster={cluster} />;
    case "nodes":
      return <NodePage cluster={cluster} name={name} key={name} />;
    case "workloads":
      return name === undefined
        ? <WorkloadList cluster={cluster} />
        : <WorkloadPage cluster={cluster} name={name} key={name} />;
    case "apps":
      return name === undefined
        ? <AppList cluster={cluster} />
        : <AppPage cluster={cluster} name={name} key={name} />;
    case "events":
      return <Timeline cluster={cluster} />;
    case "volumes":
      return <VolumeList cluster={cluster} />;
    case "domains":
      return <DomainList cluster={cluster} />;
    default:
      return <h1>There is no such page</h1>;
  }
}

const VIEWS: readonly { route: string; title: string; icon: IconName }[] = [
  { route: "", title: "Cluster", icon: "nodes" },
  { route: "apps", title: "Applications", icon: "apps" },
  { route: "workloads", title: "Workloads", icon: "box" },
  { route: "events", title: "Events", icon: "clock" },
  { route: "volumes", title: "Volumes", icon: "disk" },
  { route: "domains", title: "Domains", icon: "globe" },
];

/** Page layout: navigation and connection status around a view. */
function Frame(
  { route, connection, children }: { route: Route; connection: Connection; children: ComponentChildren },
) {
  const main = useRef<HTMLElement>(null);
  const place = route.join("/");
  const isFirst = useRef(true);
  useEffect(() => {
    document.title = `${main.current?.querySelector("h1")?.innerText ?? "Cluster"} · Hypercore`;
    // Moves the focus to the new view, so that screen readers continue there and not at the clicked link.
    if (!isFirst.current) main.current?.focus();
    isFirst.current = false;
    scrollTo(0, 0);
  }, [place]);
  const { cluster, status } = connection;
  useEffect(() => {
    if (status === "connected") actions.resume((id) => cluster.workloadTitle(id));
  }, [status]);
  const current = route[0] === "nodes" ? "" : route[0] ?? "";
  return (
    <div class="frame">
      <a class="skip" href="#main" onClick={(event) => (event.preventDefault(), main.current?.focus())}>
        Skip to content
      </a>
      <header>
        <a class="brand" href={linkTo()}>
          <img src="/dashboard.svg" alt="" width="28" height="28" />
          <span>Hypercore</span>
        </a>
        <nav aria-label="Views">
          {VIEWS.map((view) => (
            <a
              key={view.route}
              href={view.route === "" ? linkTo() : linkTo(view.route)}
              aria-current={current === view.route ? "page" : undefined}
            >
              <Icon name={view.icon} />
              <span>{view.title}</span>
            </a>
          ))}
        </nav>
        <div class="session">
          <span class={`link-status ${status}`} title="This node serves the dashboard">
            {cluster.servedBy}
          </span>
          <button
            type="button"
            class="quiet"
            aria-label="Log out"
            onClick={() => actions.start("Log out", endSession)}
          >
            <Icon name="exit" />
            <span>Log out</span>
          </button>
        </div>
      </header>
      <main id="main" class={status} ref={main} tabIndex={-1}>
        {status === "lost" && <LostBanner cluster={cluster} />}
        {status === "connecting" ? <p class="empty">Connecting…</p> : children}
      </main>
      <ActionArea />
    </div>
  );
}

async function endSession(): Promise<string> {
  await logOut();
  location.reload();
  return "You are logged out";
}

/**
 * Banner that warns that the page is out of date, and explains how to open the dashboard on another node. A
 * session is valid only on the node that created it.
 */
function LostBanner({ cluster }: { cluster: Cluster }) {
  const others = cluster.nodes.values().filter(({ isSelf, status }) => !isSelf && status === "live")
    .map(({ name }) => name).toArray().sort();
  return (
    <p class="banner" role="alert">
      <strong>The connection to {cluster.servedBy} is lost.</strong>{" "}
      {cluster.heardMs > 0 && `This page shows the state of ${formatTime(cluster.heardMs, Date.now())}. `}
      Connecting again… {others.length > 0 && (
        <>
          If {cluster.servedBy} is down, run <code>hypercore dashboard</code> on another node, such as{" "}
          {others[0]}.
        </>
      )}
    </p>
  );
}

const problem = await logInByLink();
render(<App connection={new Connection()} problem={problem} />, document.getElementById("app")!);
