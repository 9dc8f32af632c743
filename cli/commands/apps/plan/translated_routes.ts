/**
 * Rejects a deployment that would drop the HTTP routes which version 0.4.0 generated from the services'
 * labels, and tells the user how to proceed.
 */

import { DOCKER_NAMES, reliesOnLabels } from "../../../../agent/spec/labels.ts";
import type { HttpRoute } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  AppService,
  type TranslatedRoutes,
  type TranslatedService,
} from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { CommandError } from "../../../exit.ts";
import { printable } from "../../../output/mod.ts";
import type { Deployment } from "../deployment/deployment.ts";

/**
 * Throws `CommandError` if the deployment would drop routes that version 0.4.0 generated from the services'
 * Traefik or Caddy labels.
 */
export async function checkTranslatedRoutes(
  { project: { application }, services, known, api, action }: Pick<
    Deployment,
    "project" | "services" | "known" | "api" | "action"
  >,
): Promise<void> {
  const names = application.services.filter(reliesOnLabels).map(({ name }) => name)
    .filter((name) => services.length === 0 || services.includes(name));
  if (names.length === 0 || !known.isDeployed || application.merge?.keepsExisting) return;
  const stored = await api.client(AppService).getTranslatedRoutes({ application: application.name })
    .catch(api.failure(action));
  const dropped = stored.services.filter(({ name }) => names.includes(name)).map((service) => {
    // Use the service's key in the Compose file for the error message below. That key can differ from the
    // service's name in the cluster.
    const { privateLabels } = application.services.find(({ name }) => name === service.name)!;
    return { ...service, name: privateLabels[DOCKER_NAMES.service] ?? service.name };
  });
  if (dropped.length === 0) return;
  const lines = [
    `${action}: it would drop the routes of ${dropped.map(({ name }) => name).join(", ")}.`,
    "Version 0.4.0 made them from labels for Traefik or Caddy. They are still served, but labels no longer become routes.",
    "",
    ...ownRoutesAdvice(dropped),
    "",
    ...realProxyAdvice(stored),
  ];
  throw new CommandError(lines.map((line) => printable(line, Infinity)).join("\n"));
}

/**
 * Returns advice on how to keep these services' HTTP routes by declaring them in `x-hypercore.routes`. If
 * that is not possible, the lines list the unsupported rules.
 */
function ownRoutesAdvice(services: readonly TranslatedService[]): string[] {
  const routes = services.flatMap(({ routes }) => routes);
  const blockers = routes.flatMap((route) =>
    unsupportedParts(route).map((part) => `  ${route.domain}${route.path}: ${part}`)
  );
  if (blockers.length > 0) return ["x-hypercore.routes cannot express these rules:", ...blockers];
  const lacksHashes = routes.some(({ users }) => users.includes("NAME:HASH"));
  return [
    "To keep the routes without another proxy, merge this into the Compose file, and repeat the command:",
    "",
    ...services.flatMap(composeLines),
    ...lacksHashes ? ["", "Replace each NAME:HASH with a user from the labels."] : [],
  ];
}

/** Returns the parts of a stored route for which `x-hypercore.routes` has no key. */
function unsupportedParts(route: HttpRoute): string[] {
  const { path, match, stripPrefixes, requestHeaders, responseHeaders } = route;
  return Object.entries({
    "a prefix that is not matched by whole path segments": match === "prefix" && path !== "/",
    "excluded paths": route.excluded.length > 0,
    "rejecting all requests": route.isRefused,
    "a redirect by pattern": route.redirects.length > 1 || route.redirects.some(({ pattern }) => pattern),
    "stripping another prefix": stripPrefixes.some((prefix) => prefix !== path || path === "/"),
    "changed headers": route.removesAuthorization || requestHeaders.length + responseHeaders.length > 0,
    "CORS": route.cors !== undefined,
    "settings of the sticky cookie": route.stickyCookie !== undefined,
  }).filter(([, isUsed]) => isUsed).map(([part]) => part);
}

function composeLines({ name, port, isPortAssumed, sticky, domains, routes }: TranslatedService): string[] {
  return [
    `  ${name}:`,
    `    ports: ["${port}"] # before any other ports${
      isPortAssumed ? "; check that the image serves it" : ""
    }`,
    "    x-hypercore:",
    ...sticky ? ["      sticky: true"] : [],
    routes.length === 0 ? `      domains: ${yamlOf(domains)}` : "      routes:",
    ...routes.map(({ domain, path, match, stripPrefixes, users, allow, redirects: [redirect] }) => {
      const entries = Object.entries({
        domain,
        path: path || "/",
        exact: match === "exact",
        strip: stripPrefixes.length > 0,
        basic_auth: users.length > 0 && users,
        allow: allow.length > 0 && allow,
        redirect: redirect?.location,
        permanent: redirect?.isPermanent,
      }).filter(([, value]) => value);
      return `        - { ${entries.map(([key, value]) => `${key}: ${yamlOf(value)}`).join(", ")} }`;
    }),
  ];
}

/** Formats a value for a Compose file, in which a single `$` would start a variable. */
function yamlOf(value: unknown): string {
  return JSON.stringify(value).replaceAll("$", () => "$$");
}

/** Returns the lines that explain how to free ports 80 and 443 for the user's own Traefik or Caddy. */
function realProxyAdvice({ applications, workloads, hasOthers }: TranslatedRoutes): string[] {
  return [
    "To run the real Traefik or Caddy, free ports 80 and 443 for it. The sites are down from step 1 until step 3.",
    "  1. Remove everything that has a domain or URL. Volumes are kept.",
    ...applications.map((name) => `       ${commandLine`hypercore down ${name}/`}`),
    ...workloads.map((name) => `       ${commandLine`hypercore remove ${name}`}`),
    ...hasOthers
      ? ["     An administrator must also remove others, which are outside this token's scope."]
      : [],
    '  2. Run "hypercore up" in the project with the proxy, after removing "profiles" from its service.',
    '  3. Run "hypercore up" in the other projects. A service that got its domain or URL from x-hypercore or from',
    "     a port without a host port first needs labels for the proxy in their place.",
  ];
}
