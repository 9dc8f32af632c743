import { reasonOf } from "../../runtime/lib/errors.ts";
import { excerpt } from "../../runtime/lib/text.ts";

const LABEL = /^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$/;
/** Maximum length of a host name without the trailing dot (RFC 1035 §2.3.4). */
const MAX_LENGTH = 253;

/**
 * Parses a host name (RFC 1123 §2.1), or a wildcard such as `*.example.org`, which covers one label. Returns the name in lower case
 * without a trailing dot. Throws an Error with the reason.
 *
 * @example
 * ```ts
 * import { parseDomain } from "./domain.ts";
 * if (parseDomain("Shop.Example.org.") !== "shop.example.org") throw new Error("unexpected");
 * ```
 */
export function parseDomain(text: string): string {
  const domain = text.toLowerCase().replace(/\.$/, "");
  const name = domain.replace(/^\*\./, "");
  if (domain.includes("/") || domain.includes(":")) {
    throw new Error("it must be a host name without scheme, port or path");
  }
  if (/^[0-9.]+$/.test(domain)) throw new Error("an IP address is not a host name");
  if (domain.length > MAX_LENGTH || !name.split(".").every((label) => LABEL.test(label))) {
    throw new Error("it is not a host name");
  }
  return domain;
}

/** Returns the domains in a workload's spawn request, normalized by {@linkcode parseDomain}. Omits invalid ones, and reports each to `onInvalid`. */
export function publishedDomains(
  { domains }: { domains: readonly string[] },
  onInvalid?: (error: unknown) => void,
): string[] {
  return domains.flatMap((text) => {
    try {
      return parseDomain(text);
    } catch (cause) {
      onInvalid?.(new Error(`Cannot route "${excerpt(text, 64)}": ${reasonOf(cause)}`, { cause }));
      return [];
    }
  });
}

/** Reports whether `claimed` is the domain, or a wildcard that covers it. Both are results of {@linkcode parseDomain}. */
export function coversDomain(claimed: string, domain: string): boolean {
  return claimed === domain || claimed === domain.replace(/^[^.]+\./, "*.");
}

/** Returns a domain without its `www.`. Both forms belong to the same owner, because one redirects to the other. */
export function withoutWww(domain: string): string {
  return domain.replace(/^www\./, "");
}

/** Reports whether two domains have a host name in common, if each counts with and without `www.`. */
export function domainsOverlap(a: string, b: string): boolean {
  const formsOf = (domain: string) =>
    domain.startsWith("*.") ? [domain] : [withoutWww(domain), `www.${withoutWww(domain)}`];
  return formsOf(a).some((x) => formsOf(b).some((y) => coversDomain(x, y) || coversDomain(y, x)));
}
