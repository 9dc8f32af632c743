import { latin1Bytes } from "../http1/bytes.ts";
import { classify, Field } from "../http1/fields.ts";
import type { Header, HeaderRule, PathRule } from "./path_rule.ts";

/** Changes of a message's header fields. */
export interface HeaderEdits {
  /** Reports whether the message's own fields with this name are dropped. */
  removes(name: string): boolean;
  added: readonly Header[];
}

/** Changes of a request. */
export interface RequestEdits extends HeaderEdits {
  /** See `Origin.overrides`. */
  overrides: readonly Header[];
}

/**
 * Reports whether a rule may set or remove a field. It may not touch those for framing, connections and hops, nor those with the client's
 * address.
 */
export function isEditable(name: string): boolean {
  if (!/^[\w!#$%&'*+.^`|~-]+$/.test(name) || /^(trailer|x-forwarded-for)$/i.test(name)) return false;
  return isOverride(name) || classify(latin1Bytes(normalName(name)), 0, name.length) === Field.Other;
}

/** Returns what a rule changes in a request; undefined if nothing. `prefix` is what it has removed from the path. */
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

/** Returns what rules and the fields for CORS change in a response; undefined if nothing. */
export function responseEdits(
  rules: readonly HeaderRule[],
  { scheme, cors }: { scheme: string; cors: readonly Header[] },
): HeaderEdits | undefined {
  if (rules.length + cors.length === 0) return undefined;
  const applying = rules.filter(({ needsHttps }) => !needsHttps || scheme === "https");
  // The response still varies by whatever the service has named.
  const isVary = ({ name }: Header) => name === "Vary";
  const { removes, added } = replacing(
    lastOfEachName([...applying, ...cors.filter((each) => !isVary(each))]),
  );
  return { removes, added: [...added, ...cors.filter(isVary)] };
}

/** Changes header lines of HTTP/1.1, each of which ends with CR LF. */
export function editLines(lines: string, { removes, added }: HeaderEdits): string {
  return lines.replace(/^([^:]+):.*\r\n/gm, (line, name) => removes(name) ? "" : line) + headerLines(added);
}

/** Formats fields for HTTP/1.1, with capitalized names. */
export function headerLines(headers: readonly Header[]): string {
  return headers.map(({ name, value }) =>
    `${name.replace(/\b[a-z]/g, (letter) => letter.toUpperCase())}: ${value}\r\n`
  ).join("");
}

/** Returns the fields without those that a later one replaces. */
export function lastOfEachName<T extends Header>(headers: readonly T[]): T[] {
  return [...new Map(headers.map((each) => [each.name.toLowerCase(), each])).values()];
}

/** Reports whether a field is among those that only the proxy of the workload's node writes. */
export function isOverride(name: string): boolean {
  return /^x-forwarded-[a-z0-9-]+$/i.test(name);
}

/** Returns the changes that set these fields, and remove those with an empty value. */
export function replacing(headers: readonly Header[]): HeaderEdits {
  const names = new Set(headers.map(({ name }) => normalName(name)));
  return {
    removes: (name) => names.has(normalName(name)),
    added: headers.filter(({ value }) => value !== ""),
  };
}

/** Underscores count as hyphens, because some applications treat them alike. */
function normalName(name: string): string {
  return name.toLowerCase().replaceAll("_", "-");
}
