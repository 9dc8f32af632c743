import { readOutline } from "../../../compose/outline.ts";
import { formerName } from "../../../compose/project_name.ts";
import type { ComposeInput, ProjectOutline } from "../../../compose/types.ts";
import { applicationOf, lookUp, type ProjectCommand, variableOf } from "../../../current_project/identity.ts";
import { UsageError } from "../../../exit.ts";

/**
 * Adds what the cluster knows about the project to `input`. Calls no agent if that cannot matter, or if the files are
 * invalid, which their reader reports.
 */
export async function withKeptNames(
  input: ComposeInput,
  source: ProjectCommand,
): Promise<ComposeInput> {
  // A project that comes from Docker has Docker's names.
  if (source.options.fromDocker) return input;
  const outline = tryOutline(input) ?? tryOutline({ ...input, home: undefined });
  if (outline === undefined) return input;
  const mayDiffer = !source.options.isAgentOptional && (outline.sharesNetworks || outline.name.includes("-"));
  if (outline.name === outline.composeName && !mayDiffer) return input;
  const name = await applicationOf(outline.composeName, source);
  const known = await lookUp(name, source);
  const variable = variableOf({ ...outline, name }, known, source);
  return {
    ...input,
    kept: {
      name,
      variable,
      isScoped: known.project?.isScoped,
      internalNetworks: known.project?.internalNetworks,
    },
  };
}

/**
 * Adds the names for a request that is made without an agent. The request stores no identity, so COMPOSE_PROJECT_NAME is
 * the application's name. Throws {@linkcode UsageError} if only the cluster knows that name.
 */
export function withOfflineNames(input: ComposeInput): ComposeInput {
  const outline = tryOutline(input);
  if (outline === undefined) return input;
  const { name, composeName } = outline;
  if (formerName(composeName) === undefined) return { ...input, kept: { name, variable: name } };
  throw new UsageError(
    `--print-request: the name "${composeName}" is too long; give the application's name with -p`,
  );
}

function tryOutline(input: ComposeInput): ProjectOutline | undefined {
  try {
    return readOutline(input);
  } catch (error) {
    if (!(error instanceof UsageError)) throw error;
  }
}
