import { debianLayer } from "../../support/debian_layer.ts";
import { busyboxImage, type TestImage } from "../../support/images.ts";

export const IMAGE_NAME = "docker.io/bench/servers:1";

/** TCP ports of the application, inside and published. `front` is nginx in front of `web`; `sink` discards what it receives. */
export const PORTS = { web: 8080, front: 8081, redis: 6379, sink: 5201 };

/** Builds the application's image from this machine's nginx and Redis. */
export async function applicationImage(): Promise<TestImage> {
  const programs = await debianLayer({ programs: ["/usr/sbin/nginx", "/usr/bin/redis-server"] });
  const files = {
    "etc/web.conf": nginxConfig(PORTS.web, 'return 200 "hello"'),
    "etc/front.conf": nginxConfig(PORTS.front, `proxy_pass http://server:${PORTS.web}`),
    "etc/server.sh": `/usr/bin/redis-server --port ${PORTS.redis} --save "" --protected-mode no &
nc -ll -p ${PORTS.sink} -e dd of=/dev/null bs=1M status=none &
exec /usr/sbin/nginx -e stderr -c /etc/web.conf`,
    // nginx does not start before the name of its upstream resolves.
    "etc/front.sh": "until /usr/sbin/nginx -e stderr -c /etc/front.conf; do sleep 0.2; done",
  };
  const entries = Object.entries(files).map(([path, content]) => [path, { content }]);
  return busyboxImage({ compression: "none", layers: [programs, Object.fromEntries(entries)] });
}

/**
 * Writes the Compose file into a directory, and returns its path. The service `front` runs on the node n1, and `server` on the last of
 * `nodes`. Only a single node publishes ports, and Swarm's names lead to containers directly, so that Swarm needs no IPVS.
 */
export async function writeComposeFile(
  dir: string,
  { nodes, isSwarm = false }: { nodes: number; isSwarm?: boolean },
): Promise<string> {
  const service = (name: string, { node, ports }: { node: number; ports: number[] }) => ({
    image: IMAGE_NAME,
    command: ["sh", `/etc/${name}.sh`],
    ports: nodes === 1 ? ports.map((port) => `${port}:${port}`) : [],
    deploy: {
      placement: { constraints: [`node.hostname == n${node}`] },
      ...isSwarm && { endpoint_mode: "dnsrr" },
    },
    // A single check, without which `hypercore deploy` would watch the new replicas for some time.
    ...!isSwarm &&
      { healthcheck: { test: ["CMD", "true"], interval: "1h", start_period: "1m", start_interval: "1s" } },
  });
  const services = {
    front: service("front", { node: 1, ports: [PORTS.front] }),
    server: service("server", { node: nodes, ports: [PORTS.web, PORTS.redis] }),
  };
  const file = `${dir}/compose.json`;
  await Deno.writeTextFile(file, JSON.stringify({ services }));
  return file;
}

function nginxConfig(port: number, action: string): string {
  const paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((kind) =>
    `${kind}_temp_path /tmp/${kind};`
  );
  return `daemon off; pid /tmp/nginx.pid; error_log stderr crit; user app;
events { worker_connections 1000; }
http {
  access_log off; keepalive_requests 1000000; ${paths.join(" ")}
  server { listen ${port}; location / { ${action}; } }
}`;
}
