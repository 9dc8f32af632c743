import { create } from "@bufbuild/protobuf";
import {
  HttpRedirectSchema,
  type HttpRoute,
  HttpRouteSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { isTrue, type Labels, listOf, localName, Options, optionsBelow } from "./labels.ts";
import { translateHeaders } from "./traefik_headers.ts";

/** The effect of a router's middlewares. */
export interface Middlewares {
  /** Without domain and path. */
  route: HttpRoute;
  redirectsToHttps: boolean;
  /** Names of the labels that have an effect. */
  usedLabels: string[];
}

interface Translation {
  /** Options that are translated or can be left out; all if absent. */
  known?: readonly string[];
  /** Throws an Error with the reason if the effect would be another. */
  apply(options: Options, result: Middlewares): void;
}

/** Maximum number of middlewares of a router, including those of chains. It ends chains that contain themselves. */
export const MAX_MIDDLEWARES = 64;

const ALLOW_LIST: Translation = {
  known: ["sourcerange", "rejectstatuscode"],
  apply(options, { route }) {
    route.allow = onlyList(options.use("sourcerange"), route.allow);
  },
};
const DISPENSABLE: Translation = { apply() {} };

const TRANSLATIONS: Readonly<Record<string, Translation>> = {
  basicauth: {
    known: ["users", "realm", "removeheader"],
    apply(options, { route }) {
      route.users = onlyList(options.use("users"), route.users);
      route.removesAuthorization = isTrue(options.use("removeheader"));
    },
  },
  ipallowlist: ALLOW_LIST,
  ipwhitelist: ALLOW_LIST,
  stripprefix: {
    known: ["prefixes", "forceslash"],
    apply(options, { route }) {
      route.stripPrefixes = onlyList(options.use("prefixes"), route.stripPrefixes);
    },
  },
  redirectregex: {
    known: ["regex", "replacement", "permanent"],
    apply(options, { route }) {
      const pattern = options.use("regex");
      const location = options.use("replacement");
      if (!pattern || !location) throw new Error("it needs regex and replacement");
      if (route.stripPrefixes.length > 0) throw new Error("it follows stripprefix");
      route.redirects.push(
        create(HttpRedirectSchema, { pattern, location, isPermanent: isTrue(options.use("permanent")) }),
      );
    },
  },
  redirectscheme: {
    apply(options, result) {
      if (options.use("scheme").toLowerCase() !== "https") throw new Error("its scheme is not https");
      result.redirectsToHttps = true;
      // The nodes redirect in this way.
      if (isTrue(options.peek("permanent"))) options.use("permanent");
      if (options.peek("port") === "443") options.use("port");
    },
  },
  headers: { apply: (options, { route }) => translateHeaders(options, route) },
  compress: DISPENSABLE,
  retry: DISPENSABLE,
};

/**
 * Translates the middlewares with these names. `definitions` are the labels of all services, since any of them may define one. Throws an
 * Error that completes "because …" for a middleware that may restrict clients or change paths, and cannot be translated.
 */
export function translateMiddlewares(names: readonly string[], definitions: readonly Labels[]): Middlewares {
  const result: Middlewares = { route: create(HttpRouteSchema), redirectsToHttps: false, usedLabels: [] };
  const pending = [...names];
  const seen = new Set<string>();
  for (let count = 0; pending.length > 0; count++) {
    const name = localName(pending.shift()!);
    try {
      if (count === MAX_MIDDLEWARES) throw new Error("there are too many middlewares");
      const { kind, options } = definitionOf(name, definitions);
      if (kind === "chain") pending.unshift(...listOf(options.use("middlewares")));
      else if (!seen.has(name)) translate(kind, options, result);
      seen.add(name);
      result.usedLabels.push(...options.used);
    } catch (cause) {
      throw new Error(`the middleware ${name} would not be applied (${(cause as Error).message})`, { cause });
    }
  }
  return result;
}

function translate(kind: string, options: Options, result: Middlewares): void {
  if (!Object.hasOwn(TRANSLATIONS, kind)) throw new Error(`${kind} is not supported`);
  const { known, apply } = TRANSLATIONS[kind];
  const other = known && options.names.find((option) => !known.includes(option));
  if (other !== undefined) throw new Error(`${[kind, other].filter(Boolean).join(".")} is not supported`);
  apply(options, result);
}

function definitionOf(name: string, definitions: readonly Labels[]): { kind: string; options: Options } {
  const prefix = `traefik.http.middlewares.${name}.`;
  const found = definitions.map((labels) => [...optionsBelow(labels, prefix)].sort())
    .filter(({ length }) => length > 0);
  if (found.length === 0) throw new Error("no label defines it");
  const kinds = new Set(found[0].map(([key]) => key.split(".")[0]));
  if (kinds.size > 1 || new Set(found.map((entries) => JSON.stringify(entries))).size > 1) {
    throw new Error("labels define it in different ways");
  }
  const [kind] = kinds;
  const values = new Map(found[0].map(([key, value]) => [key.slice(kind.length + 1), value]));
  return { kind, options: new Options(`${prefix}${kind}.`, values) };
}

/** Returns the items of a list. An empty one would admit everybody, and two would each have to be passed. */
function onlyList(text: string, earlier: readonly string[]): string[] {
  if (earlier.length > 0) throw new Error("the router has another one of its kind");
  if (listOf(text).length === 0) throw new Error("its list is empty");
  return listOf(text);
}
