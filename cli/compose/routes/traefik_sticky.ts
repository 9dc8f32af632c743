import type { StickyCookie } from "../../../agent/proxy/rules/path_rule.ts";
import { isTrue, type Options } from "./labels.ts";

const COOKIE = "loadbalancer.sticky.cookie";
const SAME_SITE = ["None", "Lax", "Strict"];

/** Reads whether a service of Traefik has sticky sessions. `cookie` is absent if the labels say nothing more about it. */
export function stickinessOf(options: Options): { isSticky: boolean; cookie?: StickyCookie } {
  const hasSettings = options.names.some((name) => name.startsWith(`${COOKIE}.`));
  const isSticky = isTrue(options.use(COOKIE) || `${hasSettings}`);
  return { isSticky, cookie: isSticky && hasSettings ? cookieOf(options) : undefined };
}

function cookieOf(options: Options): StickyCookie {
  const use = (name: string) => options.use(`${COOKIE}.${name}`);
  const domain = use("domain");
  const maxAge = Number(use("maxage"));
  const sameSite = SAME_SITE.find((each) => each.toLowerCase() === use("samesite").toLowerCase());
  const attributes = [
    `Path=${use("path") || "/"}`,
    domain && `Domain=${domain}`,
    maxAge && `Max-Age=${Math.max(0, maxAge)}`,
    isTrue(use("httponly")) && "HttpOnly",
    isTrue(use("secure")) && "Secure",
    sameSite && `SameSite=${sameSite}`,
  ];
  return { name: use("name"), attributes: attributes.filter(Boolean).join("; ") };
}
