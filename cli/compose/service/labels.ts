import { parseLabels } from "../../../agent/spec/mod.ts";
import { entriesOf, isNull, textOf, type Value } from "../value.ts";
import type { ServiceDraft } from "./service_draft.ts";

/** Matches the labels of Traefik and Caddy that can have password hashes or tokens, also those of plugins. */
const PROXY_CREDENTIALS =
  /^(traefik|caddy)[._].*(basic_?auth|digestauth|auth\.(basic|digest)|custom(request|response)headers|header_up|request_header|\.plugin\.|[._]dns\b)/i;
/** Matches labels whose last part names a credential, such as `homepage.widget.password`. */
const NAMED_CREDENTIALS = /(pass(w(or)?d|phrase)?|secret|token|credentials?|webhook|[._-][a-z]*key)$/i;
/** Patterns for label values that contain credentials. */
const CREDENTIAL_VALUES = [
  /:\/\/[^/\s]+@/, // a URL with a password or token before the host
  /[?&][\w-]*(passw(or)?d|secret|token|key)=/i, // a URL with a credential in its query
  /\b(Bearer|Basic) \S/, // an Authorization header
  /\$(2[aby]|apr1|argon2\w*|[156y])\$|\{SHA\}/, // a password hash
  /\b(Headers?|Query)(Regexp)?\(/, // a Traefik rule, which can admit requests by a secret value
];

/**
 * Reads a service's `labels`. Labels without credentials go into the spawn request template, which every
 * client can read, as far as they fit its limits. The others are stored encrypted, and only the agent's
 * Docker-compatible API socket shows them.
 */
export function readLabels(value: Value, { project, service, template }: ServiceDraft): void {
  for (const [name, entry] of entriesOf(value)) {
    const text = labelText(entry);
    const isSecret = PROXY_CREDENTIALS.test(name) || NAMED_CREDENTIALS.test(name) ||
      CREDENTIAL_VALUES.some((pattern) => pattern.test(text));
    if (!isSecret && areValid({ ...template.labels, [name]: text })) template.labels[name] = text;
    else {
      service.privateLabels[name] = text;
      project.notes.detail(entry, "only the Docker socket shows this label; policies and inspect do not");
    }
  }
}

/**
 * Reads `deploy.labels`, which only the agent's Docker-compatible API socket shows. A label with the same
 * name in `labels` wins.
 */
export function readDeployLabels(value: Value, { project, service }: ServiceDraft): void {
  for (const [name, entry] of entriesOf(value)) service.privateLabels[name] ??= labelText(entry);
  project.notes.detail(value, "policies ignore deploy.labels; they match the service's labels");
}

function labelText(entry: Value): string {
  return isNull(entry) ? "" : textOf(entry);
}

function areValid(labels: Readonly<Record<string, string>>): boolean {
  try {
    parseLabels(labels);
    return true;
  } catch {
    return false; // The labels are invalid: there are too many, or one is too long or has unusual characters.
  }
}
