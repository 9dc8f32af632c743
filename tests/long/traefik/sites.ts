/** Three Compose projects as a self-hoster has them: Traefik in `edge`, and the sites `blog` and `wiki`. */
import { ANN } from "../../../agent/proxy/testing/users.ts";
import type { TestHost } from "../../support/host.ts";

/** The only address that the allow list of office.test admits. */
export const VISITOR = "203.0.113.10";

const NETWORK = "networks: { edge: { external: true } }";

const EDGE = `services:
  traefik:
    image: test/traefik:1
    restart: always
    networks: [edge]
    ports: ["80:80", "443:443"]
    volumes:
      - /var/run/docker.sock:/var/run/docker.sock:ro
      - ./traefik.yml:/etc/traefik/traefik.yml:ro
      - ./dynamic:/dynamic:ro
      - ./acme.json:/acme.json
      - ./logs:/logs
    labels:
      traefik.enable: "true"
      traefik.http.routers.api.rule: Host(\`traefik.test\`)
      traefik.http.routers.api.service: api@internal
      traefik.http.routers.api.middlewares: staff
      traefik.http.middlewares.staff.basicauth.users: ${ANN.split("$").join("$$")}
networks: { edge: { name: edge } }`;

const STATIC_CONFIG = `global: { checkNewVersion: false }
api: {}
accessLog: { filePath: /logs/access.log }
entryPoints: { web: { address: ":80" }, websecure: { address: ":443" } }
providers:
  docker: { exposedByDefault: false, network: edge }
  file: { directory: /dynamic }
certificatesResolvers:
  acme: { acme: { storage: /acme.json, caServer: "https://acme.invalid/", tlsChallenge: {} } }`;

const MIDDLEWARES = `http: { middlewares: { office: { ipAllowList: { sourceRange: [${VISITOR}/32] } } } }`;

/** Responds with the site's release and the client's address as Traefik saw it. */
const NGINX = `image: test/nginx:1
    restart: always
    networks: [edge]
    entrypoint: [sh, -c, 'echo "$$CONFIG" >/etc/nginx/nginx.conf; exec nginx -g "daemon off;"']
    environment:
      CONFIG: |
        user app; pid /tmp/pid; error_log stderr; events {}
        http { access_log off; server { listen 80; return 200 "\${RELEASE:-1} $$http_x_real_ip"; } }`;

/** Has two replicas, which run on other nodes than Traefik. */
const BLOG = `services:
  web:
    ${NGINX}
    deploy: { replicas: 2, placement: { constraints: [node.hostname != n1] } }
    labels:
      traefik.enable: "true"
      traefik.http.routers.blog.rule: Host(\`blog.test\`) || Host(\`\${ALIAS:-www}.test\`)
      traefik.http.services.blog.loadbalancer.server.port: "80"
${NETWORK}`;

/** Has one replica with a volume, so an update stops that replica first. */
const WIKI = `services:
  web:
    ${NGINX}
    volumes: ["pages:/pages"]
    labels:
      traefik.enable: "true"
      traefik.http.routers.wiki.rule: Host(\`wiki.test\`)
      traefik.http.routers.office.rule: Host(\`office.test\`)
      traefik.http.routers.office.middlewares: office@file
      traefik.http.routers.secure.rule: Host(\`wiki.test\`)
      traefik.http.routers.secure.tls.certresolver: acme
      traefik.http.routers.secure.tls.domains[0].main: wiki.test
      traefik.http.services.wiki.loadbalancer.server.port: "80"
volumes: { pages: }
${NETWORK}`;

/** Returns the Compose file of a further site, which serves `NAME.test`. */
export function siteFile(name: string): string {
  return `services:
  web:
    ${NGINX}
    labels:
      traefik.enable: "true"
      traefik.http.routers.${name}.rule: Host(\`${name}.test\`)
      traefik.http.services.${name}.loadbalancer.server.port: "80"
${NETWORK}`;
}

/**
 * Writes the projects to `dir`/projects. Traefik's acme.json has a certificate for wiki.test, which is also
 * written to `dir`/cert.pem. `host` runs openssl.
 */
export async function writeProjects(dir: string, host: TestHost): Promise<void> {
  const request =
    "req -x509 -newkey rsa:2048 -nodes -days 90 -subj /CN=wiki -addext subjectAltName=DNS:wiki.test";
  await host.run("openssl", ...request.split(" "), "-keyout", `${dir}/key.pem`, "-out", `${dir}/cert.pem`);
  const [key, certificate] = ["key", "cert"].map((name) =>
    Deno.readFileSync(`${dir}/${name}.pem`).toBase64()
  );
  const stored = { domain: { main: "wiki.test" }, certificate, key, Store: "default" };
  for (const name of ["edge/dynamic", "edge/logs", "blog", "wiki"]) {
    await Deno.mkdir(`${dir}/projects/${name}`, { recursive: true });
  }
  const files = {
    "edge/compose.yaml": EDGE,
    "edge/traefik.yml": STATIC_CONFIG,
    "edge/dynamic/middlewares.yml": MIDDLEWARES,
    "edge/acme.json": JSON.stringify({ acme: { Certificates: [stored] } }),
    "blog/compose.yaml": BLOG,
    "wiki/compose.yaml": WIKI,
  };
  for (const [path, text] of Object.entries(files)) await Deno.writeTextFile(`${dir}/projects/${path}`, text);
  // Traefik ignores an acme.json that other users can read.
  await Deno.chmod(`${dir}/projects/edge/acme.json`, 0o600);
}
