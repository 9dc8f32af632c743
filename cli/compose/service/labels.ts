import { parseLabels } from "../../../agent/spec/mod.ts";
import { entriesOf, isNull, textOf, type Value } from "../value.ts";
import type { ServiceDraft } from "../service_draft.ts";

/**
 * Reads a service's `labels`. They go into the spawn request template, where policies match them, as far as
 * they fit its limits. Only the agent's Docker-compatible API socket shows the others.
 */
export function readLabels(value: Value, { project, service, template }: ServiceDraft): void {
  for (const [name, entry] of entriesOf(value)) {
    const text = labelText(entry);
    if (areValid({ ...template.labels, [name]: text })) template.labels[name] = text;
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
