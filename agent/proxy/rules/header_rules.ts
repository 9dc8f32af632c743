import { latin1Bytes } from "../http1/bytes.ts";
import { classify, Field } from "../http1/fields.ts";
import type { Header, HeaderRule, PathRule } from "./path_rule.ts";

/** Edits to the header fields of a request or response. */
export interface HeaderEdits {
  /** Reports whether header fields with this name are removed from the original request or response. */
  removes(name: string): boolean;
  added: readonly Header[];
}

/** Edits to the header fields of a request. */
export interface RequestEdits extends HeaderEdits {
  /** The `X-Forwarded-*` fields that the rule sets or removes; see `Origin.overrides`. */
  overrides: readonly Header[];
}

/**
 * Reports whether a rule may set or remove a header field. A rule may not change the fields for framing,
 * connection handling and forwarding between nodes, nor the fields with the client's address.
 */
export function isEditable(name: string): boolean {
  if (!/^[\w!#$%&'*+.^`|~-]+$/.test(name) || /^(trailer|x-forwarded-for)$/i.test(name)) return false;
  return isOverride(name) || classify(latin1Bytes(normalName(name)), 0, name.length) === Field.Other;
}

/**
 * Returns the header edits that a rule makes to a request, or undefined if there are none. `prefix` is the
 * prefix that the rule has stripped from the path.
 */
export function requestEdits(rule: PathRule, prefix: string | undefined): RequestEdits | undefined {
  const all = [
    ...rule.removesAuthorization ? [{ name: "Authorization", value: "" }] : [],
    ...prefix === undefined ? [] : [{ name: "X-Forwarded-Prefix", value: prefix }],
    ...rule.requestHeaders ?? [],
  ];
  if (all.length === 0) return undefined;
  const headers = lastOfEachName(all);
  return {
    ...replacing(headers.filter(({ name }) => !isOverride(name))),
    overrides: headers.filter(({ name }) => isOverride(name)),
  };
}

/**
 * Returns the header edits that the rules and the CORS headers make to a response, or undefined if there are
 * none.
 */
export function responseEdits(
  rules: readonly HeaderRule[],
  { scheme, cors }: { scheme: string; cors: readonly Header[] },
): HeaderEdits | undefined {
  if (rules.length + cors.length === 0) return undefined;
  const applying = rules.filter(({ needsHttps }) => !needsHttps || scheme === "https");
  // Vary is appended instead of replaced, because the response still varies by the headers that the service
  // has named.
  const isVary = ({ name }: Header) => name === "Vary";
  const { removes, added } = replacing(
    lastOfEachName([...applying, ...cors.filter((each) => !isVary(each))]),
  );
  return { removes, added: [...added, ...cors.filter(isVary)] };
}

/** Applies header edits to HTTP/1.1 header lines, each of which ends with CR LF. */
export function editLines(lines: string, { removes, added }: HeaderEdits): string {
  return lines.replace(/^([^:]+):.*\r\n/gm, (line, name) => removes(name) ? "" : line) + headerLines(added);
}

/** Formats fields for HTTP/1.1, with capitalized names. */
export function headerLines(headers: readonly Header[]): string {
  return headers.map(({ name, value }) =>
    `${name.replace(/\b[a-z]/g, (letter) => letter.toUpperCase())}: ${value}\r\n`
  ).join("");
}

/** Removes duplicate header fields, keeping the last field with each name. */
function lastOfEachName<T extends Header>(headers: readonly T[]): T[] {
  return [...new Map(headers.map((each) => [each.name.toLowerCase(), each])).values()];
}

/**
 * Reports whether a header field is one of the `X-Forwarded-*` fields, which only the proxy on the workload's
 * node writes.
 */
function isOverride(name: string): boolean {
  return /^x-forwarded-[a-z0-9-]+$/i.test(name);
}

/** Returns the header edits that set these fields. A field with an empty value is removed instead. */
export function replacing(headers: readonly Header[]): HeaderEdits {
  const names = new Set(headers.map(({ name }) => normalName(name)));
  return {
    removes: (name) => names.has(normalName(name)),
    added: headers.filter(({ value }) => value !== ""),
  };
}

/**
 * Normalizes a header name for comparison. Underscores count as hyphens, because some applications treat them
 * alike.
 */
function normalName(name: string): string {
  return name.toLowerCase().replaceAll("_", "-");
}
