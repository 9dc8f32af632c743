/**
 * The *routing variables* are the environment variables by which nginx-proxy and its ACME companion route. They
 * are the only variables that the emulated Docker socket shows.
 *
 * A routing variable can claim any domain, just like a label for Traefik. So a deployment copies these variables
 * into the service's private labels, and the socket shows only that copy. The rules of labels.ts for scoped
 * tokens then apply to them. Release 0.5.0 does not apply those rules to variables, and makes no copy.
 *
 * @module
 */

import type { Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { DOCKER_NAMES } from "../labels.ts";

/** Values of routing variables, by name. */
export type RoutingVariables = Readonly<Record<string, string>>;

/** The variables that name a site's domains. */
const HOSTS = ["VIRTUAL_HOST", "VIRTUAL_HOST_MULTIPORTS", "ACME_HOST", "LETSENCRYPT_HOST"];

/** The companion's variables for accounts, DNS providers and hooks are left out, because they hold credentials. */
const NAMES: ReadonlySet<string> = new Set([
  ...HOSTS,
  "VIRTUAL_PORT",
  "VIRTUAL_PROTO",
  "VIRTUAL_PATH",
  "VIRTUAL_DEST",
  "VIRTUAL_ROOT",
  "EXTERNAL_HTTP_PORT",
  "EXTERNAL_HTTPS_PORT",
  "NETWORK_ACCESS",
  "HTTPS_METHOD",
  "CERT_NAME",
  "ENABLE_HTTP_ON_MISSING_CERT",
  "SSL_POLICY",
  "HSTS",
  "SERVER_TOKENS",
  "ACME_HTTP_CHALLENGE_LOCATION",
  "ACME_SINGLE_DOMAIN_CERTS",
  "LETSENCRYPT_SINGLE_DOMAIN_CERTS",
  "ACME_KEYSIZE",
  "LETSENCRYPT_KEYSIZE",
  "LETSENCRYPT_TEST",
]);

/**
 * Returns the routing variables among entries of the form `NAME=value`. Returns none unless one of them names a
 * domain, because other programs use names such as `CERT_NAME` too.
 */
export function routingVariables(env: readonly string[]): RoutingVariables {
  const variables: Record<string, string> = {};
  for (const entry of env) {
    const [name] = entry.split("=", 1);
    if (NAMES.has(name)) variables[name] = entry.slice(name.length + 1);
  }
  return HOSTS.some((name) => variables[name]) ? variables : {};
}

/** Returns a service whose private labels have a current copy of its routing variables. */
export function withRoutingVariables(service: Service): Service {
  const others = Object.entries(service.privateLabels)
    .filter(([name]) => !name.startsWith(DOCKER_NAMES.variable));
  const copies = Object.entries(routingVariables(service.template?.env ?? []))
    .map(([name, value]) => [DOCKER_NAMES.variable + name, value]);
  return { ...service, privateLabels: Object.fromEntries([...others, ...copies]) };
}

/** Returns the copy that {@linkcode withRoutingVariables} has made. */
export function copiedVariables({ privateLabels }: Service): RoutingVariables {
  const names = [...NAMES].filter((name) => DOCKER_NAMES.variable + name in privateLabels);
  return Object.fromEntries(names.map((name) => [name, privateLabels[DOCKER_NAMES.variable + name]]));
}

/** Returns variables as entries of the form `NAME=value`. */
export function envEntries(variables: RoutingVariables): string[] {
  return Object.entries(variables).map(([name, value]) => `${name}=${value}`);
}
