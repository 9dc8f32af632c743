import type { ComponentChildren } from "preact";
import { useEffect, useRef } from "preact/hooks";
import type { Connection } from "./connection.ts";
import { Icon, type IconName } from "./components/icon.tsx";
import { Notices } from "./components/notices.tsx";
import { linkTo, type Route } from "./route.ts";
import { logOut } from "./session.ts";

const VIEWS: readonly { route: string; title: string; icon: IconName }[] = [
  { route: "", title: "Cluster", icon: "nodes" },
  { route: "apps", title: "Applications", icon: "apps" },
  { route: "workloads", title: "Workloads", icon: "box" },
  { route: "events", title: "Events", icon: "clock" },
  { route: "volumes", title: "Volumes", icon: "disk" },
  { route: "domains", title: "Domains", icon: "globe" },
];

/** Page layout: navigation and connection status around a view. */
export function Frame(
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
            onClick={() => logOut().then(() => location.reload())}
          >
            <Icon name="exit" />
            <span>Log out</span>
          </button>
        </div>
      </header>
      <main id="main" ref={main} tabIndex={-1}>
        {status === "lost" && (
          <p class="banner" role="alert">
            The connection to {cluster.servedBy} is lost, and this page is out of date. Connecting again…
          </p>
        )}
        {status === "connecting" ? <p class="empty">Connecting…</p> : children}
      </main>
      <Notices />
    </div>
  );
}
