/**
 * Finds the routes that a migration breaks. A reverse proxy such as Traefik reads its routes from the labels
 * of containers, and sees only the containers on its own side: in Docker, or in the cluster. Does no I/O.
 */

/** A running container, in Docker or in the cluster. */
export interface LabeledContainer {
  /** The name of the container's project or application. A standalone container has its own name. */
  owner: string;
  /** Whether the container belongs to a project that is being migrated between Docker and the cluster. */
  isMigrating: boolean;
  labels: Readonly<Record<string, string>>;
  networks: readonly string[];
  hasHostNetwork: boolean;
  mountsSocket: boolean;
  /** Whether the container publishes port 80 or 443. */
  hasWebPort: boolean;
}

/**
 * The HTTP or TCP routes to one Docker project that a reverse proxy will no longer serve, because the
 * migration separates the two.
 */
export interface LostRoutes {
  site: string;
  proxy: string;
  /**
   * Name of the project that stays in Docker: either the project with the routed container (`site`), or the
   * one with the reverse proxy (`proxy`).
   */
  staying: string;
  /** Traefik's rules or Caddy's site addresses, as the labels give them. */
  routes: string[];
}

const ROUTE_LABEL = /^(traefik\.(http|tcp)\.routers\.[^.]+\.rule|caddy(_\d+)?)$/i;

/** Returns the routes that are lost because the migration separates their container from the reverse proxy. */
export function lostRoutes(containers: readonly LabeledContainer[]): LostRoutes[] {
  const lost = new Map<string, LostRoutes>();
  for (const container of containers) {
    const { owner: site, isMigrating } = container;
    const routes = routesOf(container);
    const proxies = routes.length === 0 ? [] : proxiesOf(container, containers);
    if (proxies.length === 0 || proxies.some((each) => each.isMigrating === isMigrating)) continue;
    const [{ owner: proxy }] = proxies;
    const all = new Set([...lost.get(site)?.routes ?? [], ...routes]);
    lost.set(site, { site, proxy, staying: isMigrating ? proxy : site, routes: [...all] });
  }
  return [...lost.values()];
}

/**
 * Returns the warning, for a migration's plan, that a reverse proxy will no longer serve some routes. `place`
 * is where the projects run before the migration.
 */
export function lostRoutesText(
  { site, proxy, staying, routes }: LostRoutes,
  place: "Docker" | "the cluster",
): string {
  const loss = `the proxy in "${proxy}" will no longer serve these routes of "${site}"`;
  return `"${staying}" stays in ${place}, so ${loss}: ${routes.join(", ")}`;
}

function routesOf({ labels }: LabeledContainer): string[] {
  const isEnabled = labels["traefik.enable"]?.toLowerCase();
  const routes = Object.entries(labels)
    .filter(([key, value]) => ROUTE_LABEL.test(key) && value !== "")
    .filter(([key]) => isEnabled !== "false" || key.startsWith("caddy"))
    .map(([, value]) => value);
  return routes.length === 0 && isEnabled === "true" ? ["Traefik's default rule"] : routes;
}

/**
 * Returns the containers that may be the reverse proxy for a site's routes. The proxy need not mount Docker's
 * socket itself, because a separate socket proxy can do that. If no container publishes port 80 or 443, the
 * proxy is assumed to be behind a tunnel or in the host's network.
 */
function proxiesOf(site: LabeledContainer, containers: readonly LabeledContainer[]): LabeledContainer[] {
  const readers = containers.filter(({ mountsSocket }) => mountsSocket);
  if (readers.length === 0) return [];
  const publishers = containers.filter(({ hasWebPort }) => hasWebPort);
  if (publishers.length > 0) return publishers;
  return readers.filter(({ networks, hasHostNetwork }) =>
    hasHostNetwork || networks.some((network) => site.networks.includes(network))
  );
}
