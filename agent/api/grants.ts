import { parseReference, type Reference } from "../../runtime/image/reference.ts";
import { repositoryPattern } from "../policy/pattern.ts";
import { coversDomain, parseDomain, withoutWww } from "../spec/domain.ts";
import { isWebPort } from "../spec/ports.ts";

/** Maximum number of domains of a token, of its ports or ranges, and of its image patterns. */
export const MAX_GRANTS = 64;

/** What the workloads of a token with a scope may use besides the names in it. See `ApiToken` in token.proto. */
export interface Grants {
  domains: string[];
  ports: string[];
  images: string[];
}

/** Validates the grants of a new token, and returns them normalized. Throws an Error with the reason. */
export function parseGrants({ domains = [], ports = [], images = [] }: Partial<Grants>): Grants {
  const parseAll = (kind: string, texts: readonly string[], parse: (text: string) => string) => {
    if (texts.length > MAX_GRANTS) throw new Error(`it has more than ${MAX_GRANTS} ${kind}s`);
    return texts.map((text) => {
      try {
        return parse(text);
      } catch (cause) {
        throw new Error(`${kind} "${text.slice(0, 64)}": ${(cause as Error).message}`, { cause });
      }
    });
  };
  return {
    domains: parseAll("domain", domains, parseDomain),
    ports: parseAll("port", ports, parsePorts),
    images: parseAll("image", images, parseImagePattern),
  };
}

/** Reports whether a domain, as `parseDomain` returns it, is granted itself, by a wildcard, or with or without `www.`. */
export function grantsDomain({ domains }: Grants, domain: string): boolean {
  return domains.some((each) => coversDomain(each, domain) || withoutWww(each) === withoutWww(domain));
}

/** Reports whether a host port is granted. 80 and 443 never are, even within a range, because all sites need them. */
export function grantsPort({ ports }: Grants, port: number): boolean {
  return !isWebPort(port) && ports.map(rangeOf).some(([first, last]) => port >= first && port <= last);
}

export function grantsImage({ images }: Grants, image: Reference): boolean {
  return images.some((pattern) => repositoryPattern(pattern)(image));
}

function parsePorts(text: string): string {
  const [first, last] = rangeOf(text);
  if (!/^[0-9]{1,5}(-[0-9]{1,5})?$/.test(text) || first < 1 || first > last || last > 65_535) {
    throw new Error("it must be PORT or FIRST-LAST, from 1 to 65535");
  }
  if (first === last && isWebPort(first)) {
    throw new Error("every token can share it, and none with a scope can own it");
  }
  return text;
}

function rangeOf(text: string): [first: number, last: number] {
  const [first, last = first] = text.split("-").map(Number);
  return [first, last];
}

/** The registry has no wildcard, so that the token's owner cannot choose the servers that nodes call. */
function parseImagePattern(text: string): string {
  if (text.startsWith("**") || /^(?=[^/]*\*)[^/]*[.:A-Z[][^/]*\//.test(text)) {
    throw new Error("its registry must be named without *");
  }
  if (/@|:[^/]*$/.test(text)) throw new Error("it names repositories, without tag or digest");
  try {
    parseReference(text.replace(/\*+/g, "x"));
  } catch (cause) {
    throw new Error("it must be [REGISTRY/]REPOSITORY, in which * is any text without /, and ** any", {
      cause,
    });
  }
  return text;
}
