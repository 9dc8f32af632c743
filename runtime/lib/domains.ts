/**
 * The domains in egress rules. `example.com` covers only that name. `*.example.com` covers the names below it at any
 * depth, but not `example.com` itself. Everything here is in lower case.
 *
 * @module
 */

/** The last label begins with a letter, so that no spelling of an IP address counts as a name. */
const HOST_NAME = /^(?=.{1,253}$)([a-z\d_-]{1,63}\.)+[a-z][a-z\d-]{0,62}$/;

/** Reports whether a text is a host name of at least two labels, which may follow `*.`. */
export function isDomain(text: string): boolean {
  return HOST_NAME.test(text.replace(/^\*\./, ""));
}

/** Reports whether the domain `outer` covers all names that `inner` covers. */
export function coversDomain(outer: string, inner: string): boolean {
  return outer === inner || (outer.startsWith("*.") && inner.endsWith(outer.slice(1)));
}

/** Reports whether one of the domains covers a queried name, which may be any text. */
export function allowsName(domains: readonly string[], name: string): boolean {
  return HOST_NAME.test(name) && domains.some((domain) => coversDomain(domain, name));
}
