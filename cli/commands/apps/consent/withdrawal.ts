/** Withdraws the grants that an application no longer needs, and asks for them again before a rollback. */

import { GrantService } from "../../../../proto/gen/hypercore/v1/grant_pb.ts";
import { reasonOf } from "../../../../runtime/lib/errors.ts";
import type { Api } from "../../../client/mod.ts";
import { isRootOnNode } from "../../../client/on_node.ts";
import type { Io } from "../../../io.ts";
import type { ClientOptions } from "../../../options/mod.ts";
import { formatLines } from "../../../output/mod.ts";
import type { Deployment } from "../deployment/deployment.ts";
import { rootAccess } from "../deployment/root.ts";
import { giveGrants, grantAccess } from "./grants.ts";
import { grantConsent } from "./mod.ts";
import { accessesText } from "./review.ts";

interface Command {
  api: Api;
  action: string;
  options: ClientOptions & { yes?: true };
  io: Io;
}

/**
 * Withdraws the grants that no deployed service of an application needs, if root runs the command on a node.
 * Prints a warning for what may remain.
 */
export async function withdrawUnusedGrants(application: string, deployment: Deployment): Promise<void> {
  const { project, services, options } = deployment;
  if (!isRootOnNode(deployment) || options.isForJob) return;
  const unchosen = project.application.services.map(({ name }) => name)
    .filter((name) => services.length > 0 && !services.includes(name));
  await withdraw({ application, otherServices: [...unchosen, ...project.inactiveServices] }, deployment);
}

async function withdraw(
  request: { application: string; otherServices: string[] },
  { api, io }: Pick<Command, "api" | "io">,
): Promise<void> {
  const { application } = request;
  try {
    const { grants, problems } = await api.client(GrantService).withdrawUnused(request, { timeoutMs: 0 });
    await io.err(formatLines([
      ...grants.length > 0
        ? [`Withdrew the grants that "${application}" does not need: ${grants.join(" ")}`]
        : [],
      ...problems.map((problem) => `warning: ${problem}`),
    ]));
  } catch (error) {
    await io.err(formatLines([`warning: "${application}" keeps any unused grants: ${reasonOf(error)}`]));
  }
}

/**
 * Runs a rollback to `revision`, and returns its exit code. If root runs it on a node, first asks for the
 * grants that the revision lacks, and withdraws them again if the application does not get to use them.
 */
export async function withRollbackGrants(
  rollBack: (revision: bigint) => Promise<number>,
  { application, revision, ...command }: Command & { application: string; revision: bigint },
): Promise<number> {
  const { api, action } = command;
  if (!isRootOnNode(command)) return await rollBack(revision);
  const plan = await api.client(GrantService).planRollback({ application, revision })
    .catch(api.failure(action));
  if (plan.missing.length === 0) return await rollBack(revision);
  const accesses = accessesText(plan.missing.map((grant) => ({ ...grantAccess(grant), isNew: true })));
  const text = `In revision ${plan.revision}, the application "${application}":\n${accesses}`;
  await grantConsent([], { ...command, paragraphs: [{ text, needsConsent: true }] });
  const asRoot = { ...command, project: { application: { name: application } } };
  // A rollback reads no Compose file, so any service that gets no grant here may be in an inactive profile.
  const otherServices = rootAccess(asRoot)!.declaredPaths.list().map(({ service }) => service)
    .filter((service) => !plan.missing.some(({ services }) => services.includes(service)));
  await giveGrants(plan.missing, asRoot);
  try {
    return await rollBack(plan.revision);
  } finally {
    await withdraw({ application, otherServices }, command);
  }
}
