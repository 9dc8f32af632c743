import { create, equals } from "@bufbuild/protobuf";
import { isEditable, lastOfEachName } from "../../../agent/proxy/rules/header_rules.ts";
import { isHeaderValue } from "../../../agent/spec/routing.ts";
import {
  HttpCorsSchema,
  type HttpHeader,
  HttpHeaderSchema,
  type HttpRoute,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { isTrue, listOf, type Options } from "./labels.ts";

const REQUEST = "customrequestheaders.", RESPONSE = "customresponseheaders.";
/** Options that set a field of responses: to their own value, or if they are true, to the one given here. Later ones take precedence. */
const SECURITY_OPTIONS: readonly [option: string, name: string, value?: string][] = [
  ["framedeny", "X-Frame-Options", "DENY"],
  ["customframeoptionsvalue", "X-Frame-Options"],
  ["contenttypenosniff", "X-Content-Type-Options", "nosniff"],
  ["browserxssfilter", "X-XSS-Protection", "1; mode=block"],
  ["custombrowserxssvalue", "X-XSS-Protection"],
  ["contentsecuritypolicy", "Content-Security-Policy"],
  ["contentsecuritypolicyreportonly", "Content-Security-Policy-Report-Only"],
  ["referrerpolicy", "Referrer-Policy"],
  ["permissionspolicy", "Permissions-Policy"],
];

/**
 * Adds a `headers` middleware to a route, behind the earlier ones. Throws an Error with the reason if leaving an option out would admit
 * other requests.
 */
export function translateHeaders(options: Options, route: HttpRoute): void {
  const unsupported = options.names.find((name) => /^(allowedhosts|customrequestheaders\.host)$/.test(name));
  if (unsupported !== undefined) throw new Error(`${unsupported} is not supported`);
  route.requestHeaders = lastOfEachName([
    ...route.requestHeaders,
    ...customHeaders(options, REQUEST),
  ]);
  // A response passes the middlewares backwards.
  route.responseHeaders = lastOfEachName([
    ...securityHeaders(options),
    ...transportSecurity(options),
    ...customHeaders(options, RESPONSE),
    ...route.responseHeaders,
  ]);
  addCors(options, route);
}

function customHeaders(options: Options, prefix: string): HttpHeader[] {
  return options.names.filter((option) => option.startsWith(prefix)).flatMap((option) => {
    const name = option.slice(prefix.length);
    // An application may trust a field of requests, so an invalid value there refuses the route.
    const isLeftOut = !isEditable(name) || (prefix === RESPONSE && !isValid(options.peek(option)));
    return isLeftOut ? [] : header(name, options.use(option));
  });
}

function securityHeaders(options: Options): HttpHeader[] {
  return SECURITY_OPTIONS.flatMap(([option, name, value]) => {
    if (!isValid(options.peek(option))) return [];
    const given = options.use(option);
    return (value === undefined ? given !== "" : isTrue(given)) ? header(name, value ?? given) : [];
  });
}

function transportSecurity(options: Options): HttpHeader[] {
  if (isTrue(options.use("isdevelopment")) || !/^[1-9]\d*$/.test(options.peek("stsseconds"))) return [];
  const value = `max-age=${options.use("stsseconds")}` +
    (isTrue(options.use("stsincludesubdomains")) ? "; includeSubDomains" : "") +
    (isTrue(options.use("stspreload")) ? "; preload" : "");
  return [{
    ...header("Strict-Transport-Security", value),
    needsHttps: !isTrue(options.use("forcestsheader")),
  }];
}

/** Where several middlewares have the same option, the first counts, but their origins add up. */
function addCors(options: Options, route: HttpRoute): void {
  const cors = route.cors ?? create(HttpCorsSchema);
  const list = (name: string) => listOf(options.use(`accesscontrol${name}`));
  cors.origins.push(...list("alloworiginlist"));
  cors.originPatterns.push(...list("alloworiginlistregex"));
  cors.allowsCredentials ||= isTrue(options.use("accesscontrolallowcredentials"));
  cors.allowedMethods ||= list("allowmethods").join();
  cors.allowedHeaders ||= list("allowheaders").join();
  cors.exposedHeaders ||= list("exposeheaders").join();
  cors.addsVary ||= isTrue(options.use("addvaryheader"));
  if (/^\d{1,9}$/.test(options.peek("accesscontrolmaxage"))) {
    cors.maxAgeSeconds ||= Number(options.use("accesscontrolmaxage"));
  }
  if (!equals(HttpCorsSchema, cors, create(HttpCorsSchema))) route.cors = cors;
}

function header(name: string, value: string): HttpHeader {
  return create(HttpHeaderSchema, { name, value: oneLine(value) });
}

function isValid(value: string): boolean {
  return isHeaderValue(oneLine(value));
}

/** Long policies are often written on several lines. */
function oneLine(text: string): string {
  return text.replace(/[\t\r\n]/g, " ");
}
