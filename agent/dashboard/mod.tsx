import { useCallback, useEffect, useReducer, useState } from "preact/hooks";
import { AppList } from "./pages/app_list.tsx";
import { AppPage } from "./pages/app_page.tsx";
import type { Connection } from "./connection.ts";
import { DomainList } from "./pages/domain_list.tsx";
import { Frame } from "./frame.tsx";
import { Login } from "./pages/login.tsx";
import { NodePage } from "./pages/node_page.tsx";
import { Overview } from "./pages/overview.tsx";
import { type Route, useRoute } from "./route.ts";
import { Timeline } from "./pages/timeline.tsx";
import { VolumeList } from "./pages/volume_list.tsx";
import { WorkloadList } from "./pages/workload_list.tsx";
import { WorkloadPage } from "./pages/workload_page.tsx";

/**
 * Root component of the dashboard: the login page, or the view of the current route. `problem` is the error message of a failed
 * login link, otherwise empty.
 */
export function App({ connection, problem }: { connection: Connection; problem: string }) {
  const [, draw] = useReducer((count: number) => count + 1, 0);
  const [run, restart] = useState(0);
  const route = useRoute();
  useEffect(() => connection.listen(() => draw(undefined)), [connection]);
  useEffect(() => void connection.run(), [connection, run]);
  const onLogin = useCallback(() => restart((count) => count + 1), []);

  if (connection.status === "logged-out") return <Login onLogin={onLogin} reason={problem} />;
  return (
    <Frame route={route} connection={connection}>
      <View route={route} connection={connection} />
    </Frame>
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
        : <WorkloadPage cluster={cluster} id={name} key={name} />;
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
