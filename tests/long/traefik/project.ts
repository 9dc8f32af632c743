import { ANN } from "../../../agent/proxy/testing/users.ts";
import { busyboxImage, type TestImage } from "../../support/images.ts";

/** Answers with the name of its service and the head of the request. X-Replica tells replicas apart. */
const SERVER = /* sh */ `#!/bin/sh
text="service: $SERVICE"
while read -r line && [ \${#line} -gt 1 ]; do text="$text
$line"; done
printf '%s\\r\\n' 'HTTP/1.1 200 OK' 'Connection: close' 'Content-Type: text/plain' "Content-Length: \${#text}" \\
  "X-Replica: $(hostname)" 'X-Powered-By: sh' 'X-Frame-Options: own' 'Vary: Accept' ''
printf %s "$text"
`;

/** Returns the image of all services. It listens on the lowest port that it exposes. */
export function echoImage(): TestImage {
  return busyboxImage({
    layers: [{ "bin/answer": { content: SERVER, mode: 0o755 } }],
    config: {
      Cmd: ["nc", "-ll", "-p", "3000", "-e", "/bin/answer"],
      ExposedPorts: { "10000/tcp": {}, "3000/tcp": {} },
      StopSignal: "SIGKILL",
    },
  });
}

export const IMAGE = "test/echo:1";

/** Labels of each service, below `traefik.http.`. */
const LABELS = {
  bare: "routers.bare.rule=Host(`bare.test`)",
  web: `
    routers.front.rule=Host("front.test") && !PathPrefix("/api") && !(Path("/metrics") || PathPrefix("/private/"))
    routers.desk.rule=Host("desk.test") && !PathPrefix("/hook")
    routers.desk.middlewares=cors,staff
    routers.shop.rule=Host("shop.test") || Host("www.shop.test")
    routers.shop.middlewares=safe,www
    routers.fields.rule=Host("fields.test")
    routers.fields.middlewares=outer,inner
    routers.cors.rule=Host("cors.test")
    routers.cors.middlewares=cors
    routers.any.rule=Host("any.test")
    routers.any.middlewares=any
    middlewares.staff.basicauth.users=${ANN}
    middlewares.staff.basicauth.removeheader=true
    middlewares.www.redirectregex.regex=^https?://www\\.(.*)
    middlewares.www.redirectregex.replacement=https://\${1}
    middlewares.safe.headers.frameDeny=true
    middlewares.safe.headers.contentTypeNosniff=true
    middlewares.safe.headers.browserXssFilter=true
    middlewares.safe.headers.referrerPolicy=same-origin
    middlewares.safe.headers.permissionsPolicy=camera=(), usb=()
    middlewares.safe.headers.contentSecurityPolicy=default-src 'self'
    middlewares.safe.headers.stsSeconds=600
    middlewares.safe.headers.stsIncludeSubdomains=true
    middlewares.safe.headers.stsPreload=true
    middlewares.safe.headers.forceSTSHeader=true
    middlewares.outer.headers.customRequestHeaders.X-Order=outer
    middlewares.outer.headers.customRequestHeaders.X-User=
    middlewares.outer.headers.customRequestHeaders.X-Forwarded-Proto=https
    middlewares.outer.headers.customRequestHeaders.X-Forwarded-Ssl=on
    middlewares.outer.headers.customRequestHeaders.X-Forwarded-Prefix=/app
    middlewares.outer.headers.customResponseHeaders.X-Order=outer
    middlewares.outer.headers.customResponseHeaders.X-Powered-By=
    middlewares.inner.headers.customRequestHeaders.X-Order=inner
    middlewares.inner.headers.customResponseHeaders.X-Order=inner
    middlewares.inner.headers.customResponseHeaders.X-Frame-Options=custom
    middlewares.inner.headers.customFrameOptionsValue=SAMEORIGIN
    middlewares.cors.headers.accessControlAllowOriginList=https://a.test, https://b.test
    middlewares.cors.headers.accessControlAllowOriginListRegex=^https://[a-z]+\\.c\\.test$
    middlewares.cors.headers.accessControlAllowMethods=GET, PUT
    middlewares.cors.headers.accessControlAllowHeaders=Authorization,X-Order
    middlewares.cors.headers.accessControlExposeHeaders=X-Powered-By
    middlewares.cors.headers.accessControlAllowCredentials=true
    middlewares.cors.headers.accessControlMaxAge=100
    middlewares.cors.headers.addVaryHeader=true
    middlewares.any.headers.accessControlAllowOriginList=*
    middlewares.any.headers.stsSeconds=600`,
  api: `
    routers.api.rule=Host("front.test") && PathPrefix("/api")
    routers.api.middlewares=strip
    routers.hook.rule=Host("desk.test")
    middlewares.strip.stripprefix.prefixes=/api`,
  cart: `
    routers.cart.rule=Host("cart.test")
    services.cart.loadbalancer.sticky.cookie=true
    services.cart.loadbalancer.sticky.cookie.name=cart
    services.cart.loadbalancer.sticky.cookie.httpOnly=true
    services.cart.loadbalancer.sticky.cookie.secure=true
    services.cart.loadbalancer.sticky.cookie.sameSite=none`,
};

export const TRAEFIK_FLAGS = [
  "--entrypoints.web.address=:80",
  "--providers.docker=true",
  "--global.checknewversion=false",
];

/** Traefik's service. It has a profile, because beside Docker the program runs directly on the host. */
const PROXY = {
  image: "test/traefik:1",
  profiles: ["proxy"],
  command: TRAEFIK_FLAGS,
  ports: ["80:80"],
  volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro"],
  deploy: { placement: { constraints: ["node.hostname == n1"] } },
};

/** Returns the Compose file. Traefik runs on n1 and all other services on n2. `cart` has two replicas. */
export function composeFile(): string {
  const services = Object.entries(LABELS).map(([name, lines]) => [name, {
    image: IMAGE,
    environment: { SERVICE: name },
    expose: name === "api" ? ["4000"] : [],
    labels: lines.trim().split(/\n */).map((line) => `traefik.http.${line}`),
    deploy: { replicas: name === "cart" ? 2 : 1, placement: { constraints: ["node.hostname == n2"] } },
  }]);
  const file = { name: "labels", services: { ...Object.fromEntries(services), proxy: PROXY } };
  return JSON.stringify(file).split("$").join("$$");
}
